package runner

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
)

func TestHeadersThatShareAVariableFailTheMessage(t *testing.T) {
	var m job
	m.sender = t.Context()
	m.Headers, _ = codec.NewHeaders("x-a", "1", "X_A", "2")
	_, err := newSpawner("exit 0", nil, func(string) {}).run(t.Context(), m)
	if err == nil || !strings.Contains(err.Error(), "x-a and x_a would both set PARLEY_HEADER_X_A") {
		t.Errorf("got %v, want an error that names both headers", err)
	}
}
