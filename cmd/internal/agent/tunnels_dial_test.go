package agent

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/netconn"
)

func TestLimitIsNotTakenForADeadNode(t *testing.T) {
	for _, err := range []error{syscall.EMFILE, errors.Join(context.DeadlineExceeded, underlay.ErrCrowded)} {
		code, why, _ := explainDial(t.Context(), sender{}, api.PortTarget{Node: "b", Name: "web"}, err)
		if code != api.CodeBusy || why != err.Error() {
			t.Errorf("%q is explained as %s: %s", err, code, why)
		}
	}
}

func TestReservedPortIsExplainedByTheOwnPolicy(t *testing.T) {
	err := errors.Join(&wiring.ReservedListenerError{Node: "laptop", Listener: "postgres"}, netconn.ErrForbidden)
	for target, want := range map[string]api.Code{"laptop": api.CodeRefused, "@db": api.CodeEmptyGroup} {
		code, why, next := explainDial(t.Context(), sender{}, api.PortTarget{Node: target, Name: "postgres"}, err)
		text := api.Explain(code, "", why, next, err).Error()
		if code != want || !strings.Contains(text, "this node's policy") || !strings.Contains(text, `"node:laptop offer postgres"`) {
			t.Errorf("a dial to %s is explained as %s: %s", target, code, text)
		}
	}
}
