package wiring_test

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/wiring"
)

type outdated string

func (o outdated) IsOutdated(node string) bool { return node == string(o) }

func TestOnlyOutdatedNodesRefuseLargeHeaders(t *testing.T) {
	const oldLimit = codec.MaxHeaderBytes - wiring.LargeHeaderSpace
	for _, tt := range []struct {
		node      string
		size      int
		isRefused bool
	}{{"old", oldLimit, false}, {"old", oldLimit + 1, true}, {"new", codec.MaxHeaderBytes, false}} {
		h, err := codec.NewHeaders("h", strings.Repeat("x", tt.size-len("h")))
		if err != nil {
			t.Fatal(err)
		}
		if err := wiring.CheckHeadersFor(outdated("old"), tt.node, h); (err != nil) != tt.isRefused {
			t.Errorf("%d bytes for %s: got %v, want refused = %v", tt.size, tt.node, err, tt.isRefused)
		}
	}
}
