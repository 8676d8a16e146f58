package roster

import (
	"errors"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/wiring"
)

func TestErrorsOfInstancesThatAreDownReportAFailedNode(t *testing.T) {
	for _, err := range []error{ErrFailed, ErrUnproven} {
		var failed wiring.FailedNode
		if !errors.As(err, &failed) || !failed.NodeFailed() {
			t.Errorf("%q does not report a failed node", err)
		}
	}
}

func TestANameMayStartTwoInstancesPerSecond(t *testing.T) {
	if got := time.Second / InstanceRate.Every; got != 2 {
		t.Errorf("got %d instances per second, want 2", got)
	}
}
