//go:build unix

package client_test

import (
	"errors"
	"testing"

	"github.com/parley-mesh/parley/client"
)

func TestFailedCommandReportsExitCodeAndOutput(t *testing.T) {
	a, c := startNode(t)
	a.machine.Parley("listen", "--socket", a.socket(), "--topic", "t", "--exec", "echo so far; exit 3")

	_, single := c.Request(t.Context(), "a", "t", nil, client.Wait())
	_, errs := collect(t, c.RequestAll(t.Context(), client.AllNodes, "t", nil), "a", nil)
	for _, err := range []error{single, errs["a"]} {
		wantError(t, err, client.ErrHandlerFailed)
		if e, _ := errors.AsType[*client.Error](err); e.ExitCode != 3 || string(e.Output) != "so far\n" {
			t.Errorf("got %#v, want exit code 3 and the command's output", e)
		}
	}
}
