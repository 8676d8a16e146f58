//go:build unix

package runner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/shell"
	"github.com/parley-mesh/parley/internal/fuzzing"
)

func TestWorkerAnswers(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 100<<10) // more than a pipe holds
	for _, c := range []struct{ command, body, reply, err string }{
		{command: `cat`, body: "two\nlines", reply: "two\nlines"},
		{command: `cat`, body: "\xff" + large, reply: "\xff" + large},
		{command: `read m; printf '\357\273\277\n{"id":"7","body":{"a":1}}\r\n'`, reply: `{"a":1}`},
		{command: `read m; printf '{"id":"7"}'`},
		{command: `read m; echo '{"id":"7","error":"no"}'`, err: "no"},
		{command: `read m; echo '{"id":"7","error":""}'`, err: "without a reason"},
		{command: `read m; echo '{"id":"6","body":"x"}'; cat`, err: `its "id"`},
		{command: `read m; echo '{"id":"7","reply":"x"}'; cat`, err: `unknown field "reply"`},
		{command: `read m; echo working; cat`, err: `line "working" is no answer`},
		{command: `read m; echo oops >&2; exit 3`, err: "(exit status 3): oops"},
		{command: `exit 3`, err: errUnseen.Error()},
		{command: `exit 3`, body: large, err: errUnseen.Error()},
	} {
		w, err := startWorker(c.command, nil, time.Hour, func(string) {}, func(error) {})
		if err != nil {
			t.Fatal(err)
		}
		reply, err := w.run(t.Context(), api.Message{ID: "7", Body: []byte(c.body)})
		w.stop()
		if string(reply) != c.reply || (err == nil) != (c.err == "") || err != nil && !strings.Contains(err.Error(), c.err) {
			t.Errorf("%s: got %.40q, %v", c.command, reply, err)
		}
	}
}

// A worker outlives an impatient sender, unless it stays silent.
func TestWorkerAfterSenderGaveUp(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errNobodyWaits)
	for command, patience := range map[string]time.Duration{"cat": time.Hour, "cat >/dev/null": time.Millisecond} {
		w, err := startWorker(command, nil, patience, func(string) {}, func(error) {})
		if err != nil {
			t.Fatal(err)
		}
		_, err = w.run(ctx, api.Message{ID: "7"})
		w.stop()
		if silent := command != "cat"; silent != (err != nil) || silent != strings.Contains(w.err.Error(), "flush") {
			t.Errorf("%s: got %v, and it ended with %v", command, err, w.err)
		}
	}
}

func FuzzWorkerAnswer(f *testing.F) {
	fuzzing.Add(f, []byte(`{"id":"1","body":"x","error":null}`))
	fuzzing.Add(f, []byte(`{"id":"1","body_base64":"/w==","error":"e"} {`))
	f.Fuzz(func(t *testing.T, line []byte) {
		if _, a, err := parseAnswer(line); a.Declined || len(a.Reply) > api.MaxMessage || a.Reply != nil && (err != nil || a.Err != "") {
			t.Errorf("%+v, %v", a, err)
		}
	})
}

func TestBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		var pauses []float64
		s := Restarter{Command: "./missing", Failed: func(_ error, d time.Duration) { pauses = append(pauses, d.Seconds()) }}
		if err := s.Run(ctx); err != nil || !slices.Equal(pauses, []float64{0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 30, 30, 30}) {
			t.Errorf("pauses %v, error %v", pauses, err)
		}
	})
}

// The limit holds across restarts, or a worker that crashes would flood the log all the same.
func TestRestartedWorkerCannotFloodTheLog(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	const linesPerStart, starts = linesPerPeriod * 3 / 4, 2
	var log []string
	ended := 0
	s := Restarter{
		Command: fmt.Sprintf("yes noise | head -n %d >&2", linesPerStart), Worker: true,
		Output: func(line string) { log = append(log, line) },
		Serve: func(ctx context.Context, _ Func) error {
			<-ctx.Done()
			return nil
		},
		Failed: func(error, time.Duration) {
			ended++
			if ended == starts {
				cancel()
			}
		},
	}
	began := time.Now()
	if err := s.Run(ctx); err != nil {
		t.Fatal(err)
	}
	if time.Since(began) >= linePeriod {
		t.Skip("the machine is too slow to write the lines within one period")
	}
	if last := log[len(log)-1]; len(log) != linesPerPeriod+2 || !strings.HasPrefix(last, "dropped ") {
		t.Errorf("%d lines, the last is %q", len(log), last)
	}
}

func TestOnlyCommandsThatCannotRunBreak(t *testing.T) {
	for command, want := range map[string]bool{"exit 1": false, "true; ./missing": true} {
		broke := false
		_, err := watchedCommand(command, nil, func(error) { broke = true })(t.Context(), api.Message{})
		if broke != want || err == nil || errors.Is(err, errUnseen) {
			t.Errorf("%s: broke %v, error %v", command, broke, err)
		}
	}
}

func TestScriptWithoutInterpreterNeverStarted(t *testing.T) {
	t.Chdir(t.TempDir())
	for firstLine, unstarted := range map[string]bool{
		"#!/no/such/python -u":              true,
		"#! /usr/bin/env no-such-python3.9": true,
		"#!/bin/sh -e":                      false,
		"#!/usr/bin/env sh":                 false,
		"# no interpreter is named":         false,
	} {
		if err := os.WriteFile("script", []byte(firstLine+"\nexit 127\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		_, err := Exec("./script")(t.Context(), api.Message{})
		if err == nil || errors.As(err, new(*shell.StartError)) != unstarted {
			t.Errorf("%s: got %T: %v", firstLine, err, err)
		}
	}
}

// deafAgent fails the first two answers.
type deafAgent struct {
	Source
	answers int
}

func (a *deafAgent) Answer(context.Context, string, uint64, api.Answer) error {
	if a.answers++; a.answers <= 2 {
		return errors.New("too many open files")
	}
	return nil
}

func TestAnswerIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		agent := new(deafAgent)
		l := &Listener{Agent: agent, Warn: t.Logf}
		l.answer(t.Context(), 1, api.Answer{})
		if l.tasks.Wait(); agent.answers != 3 {
			t.Errorf("%d attempts", agent.answers)
		}
	})
}
