package broadcast_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/unicast"
)

func TestReliableToANodeWithoutABroadcaster(t *testing.T) {
	a, all, stopA := start("a", nil)
	defer stopA()
	b, closed, stopB := start("b", nil)
	defer stopB()
	closed.Close()
	join(t.Context(), a, b)
	_, err := all.Reliable(t.Context(), "t", nil)
	if !errors.Is(err, unicast.ErrNoListener) || !strings.Contains(err.Error(), "the node does not accept broadcasts") {
		t.Errorf("got %v, want ErrNoListener because the node does not accept broadcasts", err)
	}
}
