//go:build unix

package runner

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
)

// serveScripts serves a command that runs each body as a shell script.
func serveScripts(t *testing.T) (*testAgent, *Runner) {
	a := newTestAgent()
	return a, a.serve(t, Spec{Line: `eval "$(cat)"`, Parallel: 2}, nil)
}

func TestExitCodesOfStoredJobs(t *testing.T) {
	t.Parallel()
	a, _ := serveScripts(t)
	for script, want := range map[string]struct{ failed, notNow, never bool }{
		"seq 300000": {},
		"exit 1":     {failed: true},
		"exit 75":    {failed: true, notNow: true},
		"exit 65":    {failed: true, never: true},
	} {
		err := a.hub.HandleOutbox(t.Context(), nil, outbox.Message{Body: []byte(script)})
		if (err != nil) != want.failed || errors.Is(err, outbox.ErrNotNow) != want.notNow || errors.Is(err, outbox.ErrNever) != want.never {
			t.Errorf("%s: got %v, want %+v", script, err, want)
		}
	}
	if counts := a.hub.Handlers()[0].HandlerCounts; counts.Handled != 1 || counts.Failed != 2 {
		t.Errorf("got %+v, want 1 handled and 2 failed", counts)
	}
}

func TestOutputOfCommandsIsLogged(t *testing.T) {
	t.Parallel()
	a, _ := serveScripts(t)
	if reply, err := a.request(t.Context(), "echo nearly full >&2; echo reply"); reply != "reply\n" || !a.hasLogged("nearly full") || a.hasLogged("reply") {
		t.Errorf("got %q, %v and the log %q; want the reply, and only standard error logged", reply, err, a.lines)
	}
	_, err := a.request(t.Context(), "seq 1000 >&2; echo the cause >&2; echo table missing; exit 3")
	if err == nil || !strings.HasSuffix(err.Error(), "the cause (exit status 3)") || !a.hasLogged("table missing") {
		t.Errorf("got %v, want the end of standard error, and standard output logged", err)
	}
}

func TestMissingToolDoesNotWaitForOtherJobs(t *testing.T) {
	t.Parallel()
	a, r := serveScripts(t)
	release := filepath.Join(t.TempDir(), "release")
	long := make(chan error, 1)
	go func() {
		_, err := a.request(t.Context(), "echo begun >&2; until [ -e "+release+" ]; do sleep 0.01; done")
		long <- err
	}()
	testwait.For(t, "the long job", func() bool { return a.hasLogged("begun") })
	if _, err := a.request(t.Context(), "./no-such-tool"); err == nil {
		t.Error("a missing tool did not cause an error")
	}
	if reply, err := a.request(t.Context(), "echo next"); reply != "next\n" || r.State().Failures != 1 {
		t.Errorf("got %q, %v in the state %+v; want a reply and 1 failure", reply, err, r.State())
	}
	if err := errors.Join(os.WriteFile(release, nil, 0o600), <-long); err != nil {
		t.Error(err)
	}
}

func TestRetriesOfOneBadJobLeaveAnyCommandInService(t *testing.T) {
	for _, c := range []Command{{Line: "cat; ./no-such-tool", Parallel: 2}, workers("read -r line; exit 1", 1)} {
		t.Run(c.Line, func(t *testing.T) {
			t.Parallel()
			a := newTestAgent()
			r := a.serve(t, Spec{Command: c}, nil)
			const attempts = downAfter + 1
			for i := range attempts {
				if err := a.hub.HandleOutbox(t.Context(), nil, outbox.Message{ID: "bad"}); err == nil || errors.Is(err, outbox.ErrNotNow) {
					t.Fatalf("attempt %d: got %v, want an ordinary failure", i+1, err)
				}
			}
			testwait.For(t, "the last failure", func() bool { return r.State().Failures == attempts })
			if s := r.State(); s.Down || s.FailuresInARow != 1 {
				t.Errorf("got %+v, want it up with 1 failure in a row", s)
			}
		})
	}
}

func TestKilledCommandsReportNoResult(t *testing.T) {
	t.Parallel()
	for command, want := range map[Command]bool{
		{Line: "exit 1"}:     false,
		{Line: "exit 255"}:   false,
		{Line: "kill -9 $$"}: true,
		{Line: "sleep 600", Timeout: time.Millisecond}: true,
		{Line: "read -r job; exit 1", Worker: true}:    true,
	} {
		a := newTestAgent()
		command.Parallel = 1
		a.serve(t, Spec{Command: command}, nil)
		err := a.hub.HandleOutbox(t.Context(), nil, outbox.Message{ID: "n2/s/1"})
		if err == nil || strings.HasPrefix(err.Error(), wiretext.NoResult) != want {
			t.Errorf("%s: got %v, want NoResult=%v", command.Line, err, want)
		}
	}
}
