//go:build unix

package client_test

import (
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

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

func TestMessageExpiresInTheSocketOfAFrozenListener(t *testing.T) {
	const ttl = 100 * time.Millisecond
	a, c := startNode(t)
	listener := a.machine.Parley("listen", "--socket", a.socket(), "--topic", "t", "--exec", "echo started")
	must(c.Request(t.Context(), "a", "t", nil, client.Wait(), client.TTL(time.Hour)))

	listener.Signal(syscall.SIGSTOP)
	must(syscall.Wait4(listener.PID(), new(syscall.WaitStatus), syscall.WUNTRACED, nil))
	wait := inBackground(t, func() error { return c.Send(t.Context(), "a", "t", nil, client.TTL(ttl)) })
	time.Sleep(5 * ttl)
	listener.Signal(syscall.SIGCONT)

	err := wait()
	wantError(t, err, client.ErrNotDelivered)
	if !strings.Contains(err.Error(), "time to live") {
		t.Errorf("got %v, want an error about the time to live", err)
	}
	must(c.Request(t.Context(), "a", "t", nil)) // the slot is free again
}
