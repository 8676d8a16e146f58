//go:build unix

package runner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func quietWorker(t *testing.T, line string, answerTimeout time.Duration) *worker {
	t.Helper()
	w, err := startWorker(Command{Line: line, AnswerTimeout: answerTimeout}, nil, true, func(string) {}, func(string) {})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.close() })
	w.awaitReady(t.Context())
	return w
}

func request(sender context.Context, body string) job {
	return job{api.Message{ID: "7", Kind: api.KindRequest, Body: []byte(body)}, sender}
}

func TestWorkerAnswers(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 100<<10) // more than a pipe holds
	for _, c := range []struct{ command, body, reply, err string }{
		{command: `cat`, body: "two\nlines", reply: "two\nlines"},
		{command: `cat`, body: "\xff" + large, reply: "\xff" + large},
		{command: `read m; printf '\357\273\277\n{"id":"7","body":{"a":1}}\r\n'`, reply: `{"a":1}`},
		{command: `echo banner; read m; echo working; printf '{"id":"7"}'`},
		{command: `read m; echo '{"id":"7","error":"no"}'`, err: "no"},
		{command: `read m; echo '{"id":"6","body":"x"}'; cat`, err: `its "id"`},
		{command: `read m; echo oops >&2; exit 3`, err: "(exit status 3): oops"},
		{command: `exit 3`, err: errUnseen.Error()},
	} {
		reply, err := quietWorker(t, c.command, time.Hour).run(t.Context(), request(t.Context(), c.body))
		if string(reply) != c.reply || (err == nil) != (c.err == "") || err != nil && !strings.Contains(err.Error(), c.err) {
			t.Errorf("%s: got %.40q, %v; want %.40q, %q", c.command, reply, err, c.reply, c.err)
		}
	}
}

// The worker exits only after the next message is in its pipe.
func TestUnreadMessageIsReturned(t *testing.T) {
	t.Parallel()
	for _, body := range []string{"x", strings.Repeat("x", 100<<10)} {
		release := filepath.Join(t.TempDir(), "release")
		w := quietWorker(t, `read m; echo '{"id":"7"}'; until [ -e `+release+` ]; do sleep 0.01; done`, time.Hour)
		if _, err := w.run(t.Context(), request(t.Context(), "")); err != nil {
			t.Fatal(err)
		}
		result := make(chan error, 1)
		go func() {
			_, err := w.run(t.Context(), request(t.Context(), body))
			result <- err
		}()
		testwait.For(t, "the message is written", func() bool { return !w.input.isEmpty() })
		if err := os.WriteFile(release, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := <-result; !errors.Is(err, errUnseen) {
			t.Errorf("%d bytes: got %v, want errUnseen", len(body), err)
		}
	}
}

func TestWorkerAfterSenderGaveUp(t *testing.T) {
	t.Parallel()
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := quietWorker(t, "cat", time.Hour).run(t.Context(), request(gone, "")); err != nil {
		t.Errorf("a worker that answers: %v", err)
	}
	if _, err := quietWorker(t, "cat | { sleep 0.2; cat; }", time.Millisecond).run(t.Context(), request(gone, "")); err != nil {
		t.Errorf("a worker that starts behind a program which reads: %v", err)
	}

	hangs := quietWorker(t, `read m; echo '{"id":"7"}'; cat >/dev/null`, time.Millisecond)
	_, _ = hangs.run(t.Context(), request(t.Context(), ""))
	if _, err := hangs.run(t.Context(), request(gone, "")); err == nil || !strings.Contains(hangs.exit.Error(), "after the sender gave up") {
		t.Errorf("a worker that hangs: %v", err)
	}
	silent := quietWorker(t, "cat >/dev/null", time.Millisecond)
	silent.retire()
	if _, err := silent.run(t.Context(), request(gone, "")); err == nil || !strings.Contains(silent.exit.Error(), "replaced") {
		t.Errorf("a replaced worker that never answers: %v", err)
	}
}

func TestWorkerIsStartingUntilItReads(t *testing.T) {
	t.Parallel()
	release := filepath.Join(t.TempDir(), "release")
	a := newTestAgent()
	r := a.serve(t, Spec{Command: workers("echo loading; until [ -e "+release+" ]; do sleep 0.01; done; cat", 1)}, nil)
	testwait.For(t, "its banner", func() bool { return a.hasLogged("loading") })
	if s := r.State(); s.Starting != 1 || s.Ready != 0 {
		t.Errorf("got %+v, want 1 starting and none ready", s)
	}
	if err := os.WriteFile(release, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "it is ready without a message", func() bool { return r.State().Ready == 1 })
}

func TestWorkerThatParsesEachRead(t *testing.T) {
	t.Parallel()
	a := newTestAgent()
	a.serve(t, Spec{Command: workers(`m=$(dd bs=4096 count=1 2>/dev/null); case $m in {*) echo "$m"; cat;; *) exit 1; esac`, 1)}, nil)
	testwait.For(t, "its second start", func() bool { return a.hasLogged("restarting it without") })
	if reply, err := a.request(t.Context(), "x"); reply != "x" {
		t.Errorf("got %q, %v; want x", reply, err)
	}
}

func TestCancellationIsNotAWorkerFailure(t *testing.T) {
	t.Parallel()
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	timedOut, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	for ctx, fails := range map[context.Context]bool{cancelled: false, timedOut: true} {
		w := quietWorker(t, "cat >/dev/null", time.Hour)
		_, _ = w.run(ctx, request(t.Context(), ""))
		if err := w.close().err; (err != nil) != fails {
			t.Errorf("after %q: got %v, want failure=%v", ctx.Err(), err, fails)
		}
	}
}

// The limit must hold across restarts, or a crashing worker could still flood the log.
func TestRestartedWorkerCannotFloodTheLog(t *testing.T) {
	t.Parallel()
	a, began := newTestAgent(), time.Now()
	r := a.serve(t, Spec{Command: workers(fmt.Sprintf("yes noise | head -n %d >&2", linesPerPeriod*3/4), 1)}, nil)
	testwait.For(t, "two starts", func() bool { return r.State().Failures >= 2 })
	if time.Since(began) >= linePeriod {
		t.Skip("the machine is too slow to write the lines within one period")
	}
	if !a.hasLogged("dropping its output") {
		t.Error("all lines were logged")
	}
}
