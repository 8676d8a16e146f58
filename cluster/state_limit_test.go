package cluster

import (
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/share"
)

func TestMaxStateIsTheEnforcedLimit(t *testing.T) {
	if MaxState != share.MaxState {
		t.Errorf("got MaxState %d, want %d", MaxState, share.MaxState)
	}
}
