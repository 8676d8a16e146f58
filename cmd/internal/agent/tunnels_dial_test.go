package agent

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/netconn"
)

func TestResourceLimitIsReportedAsBusy(t *testing.T) {
	for _, err := range []error{syscall.EMFILE, errors.Join(context.DeadlineExceeded, underlay.ErrRelayFull)} {
		f := explainDial(t.Context(), sender{}, api.PortTarget{Node: "b", Name: "web"}, err)
		if f.Code != api.CodeBusy || f.Cause != err.Error() {
			t.Errorf("%q: got %s: %s; want CodeBusy with the same cause", err, f.Code, f.Cause)
		}
	}
}

func TestReservedPortErrorCitesLocalPolicy(t *testing.T) {
	err := errors.Join(&wiring.ReservedListenerError{Node: "laptop", Listener: "postgres"}, netconn.ErrForbidden)
	for target, want := range map[string]api.Code{"laptop": api.CodeRefused, "@db": api.CodeEmptyGroup} {
		f := explainDial(t.Context(), sender{}, api.PortTarget{Node: target, Name: "postgres"}, err)
		code, text := f.Code, f.Message
		if code != want || !f.Denied || !strings.Contains(text, "this node's policy") || !strings.Contains(text, `"node:laptop offer postgres"`) {
			t.Errorf("a dial to %s is explained as %s: %s", target, code, text)
		}
	}
}
