//go:build unix

package cli

import (
	"context"
	"errors"
	"os"
	"path/filepath"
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
		s := restarter{spec: handlerSpec{command: "./missing"}, failed: func(_ error, d time.Duration) { pauses = append(pauses, d.Seconds()) }}
		if err := s.run(ctx); err != nil || !slices.Equal(pauses, []float64{0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 30, 30, 30}) {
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
	s := restarter{
		spec:   handlerSpec{command: sprintf("yes noise | head -n %d >&2", linesPerStart), worker: true},
		output: func(line string) { log = append(log, line) },
		serve: func(ctx context.Context, _ runFunc) error {
			<-ctx.Done()
			return nil
		},
		failed: func(error, time.Duration) {
			ended++
			if ended == starts {
				cancel()
			}
		},
	}
	began := time.Now()
	if err := s.run(ctx); err != nil {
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
		_, err := commandFunc("./script")(t.Context(), api.Message{})
		if err == nil || errors.As(err, new(*shell.StartError)) != unstarted {
			t.Errorf("%s: got %T: %v", firstLine, err, err)
		}
	}
}

func TestAgentCheck(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PARLEY_SOCKET_DIR", "sockets")
	if err := errors.Join(os.WriteFile("dos", []byte("#!/bin/sh\r\n"), 0o700), os.WriteFile("text", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	const handler = "[[handler]]\nexec = 'touch ran'\n"
	for config, want := range map[string]string{
		"\ufeffdata-dir = 'd'\r\n" + handler + "[[handler]]\r\nworker = 'while read m; do :; done'": "valid: node n with 2 handlers",

		"[handler]\nexec = 'cat'":             "double brackets",
		"[[handlers]]\nexec = 'cat'":          "[[handler]]",
		handler + "[[handler]]":               "handler[2] has no command",
		handler + "worker = 'cat'":            "give one of them",
		handler + "topics = ['a']":            "handler.topic",
		handler + "data-dir = 'd'":            "before the first table",
		handler + "topic = 'a.>'":             "a.*",
		handler + "topic = 1.10":              "in quotes",
		handler + "group = 'role=web'":        "is a tag",
		handler + "parallel = 'many'":         "whole number",
		"[[handler]]\nexec = ['ls', '-l']":    "one value",
		"[[handler]]\nexec = './dos'":         "CRLF",
		"[[handler]]\nexec = './text x'":      "chmod +x",
		"[[handler]]\nexec = 'no-such-tool'":  "not on the PATH",
		"[[handler]]\nexec = 'echo \"unpair'": "cannot run",
		"[ping]\ncount = 'x'":                 "ping.count",
		"profile = 'lam'":                     "--profile",
		"files = 'text'":                      "not a directory",
		"http = '8080'":                       "HOST:PORT",
		"monitor = 'yes'":                     "--monitor",
		"check = true":                        "no key",
	} {
		if err := os.WriteFile("parley.toml", []byte(config), 0o600); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		code := Run(t.Context(), strings.Fields("parley agent -n n -b 127.0.0.1:0 --check --config parley.toml"), Streams{Stdout: &out, Stderr: &out})
		if !strings.Contains(out.String(), want) || (code == 0) != strings.HasPrefix(want, "valid") {
			t.Errorf("%q: exit code %d, want %q in: %s", config, code, want, &out)
		}
	}
	if files, _ := filepath.Glob("*"); len(files) != 3 {
		t.Errorf("the check has made files: %q", files)
	}
}

// deafAgent fails the first two answers.
type deafAgent struct {
	messageSource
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
		l := &listener{agent: agent, warn: t.Logf}
		l.answer(t.Context(), 1, api.Answer{})
		if l.tasks.Wait(); agent.answers != 3 {
			t.Errorf("%d attempts", agent.answers)
		}
	})
}
