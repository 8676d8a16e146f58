package agent

import (
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/preset"
)

// Package api duplicates the constant to avoid importing the node.
func TestMaxMessageMatchesNodeLimit(t *testing.T) {
	if api.MaxMessage != preset.MaxMessage {
		t.Errorf("MaxMessage is %d, and the node's limit is %d", api.MaxMessage, preset.MaxMessage)
	}
}
