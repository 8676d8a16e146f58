//go:build unix

package shell

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// cancelAtOutput runs line in a new directory, and cancels it at its first output.
func cancelAtOutput(t *testing.T, line string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := Command{Line: `cd "$DIR"; ` + line, Env: []string{"DIR=" + dir}, Stdout: writerFunc(func([]byte) { cancel() })}.Run(ctx)
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the cause of the context", err)
	}
	return dir
}

// The outer shell exits immediately on SIGTERM. The inner one holds none of its pipes.
func TestProgramsOfACommandCanCleanUp(t *testing.T) {
	t.Parallel()
	dir := cancelAtOutput(t, `sh -c 'trap "sleep 0.1; : >clean; exit 0" TERM; echo started; exec >/dev/null 2>&1; while :; do sleep 0.05; done'; true`)
	if _, err := os.Stat(filepath.Join(dir, "clean")); err != nil {
		t.Errorf("Run returned before the clean-up: %v", err)
	}
}

func TestCommandThatIgnoresSIGTERMIsKilled(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	cancelAtOutput(t, `trap "" TERM; echo started; sleep 3600`)
}

func TestProgramInTheBackgroundCanStillWrite(t *testing.T) {
	t.Parallel()
	release := filepath.Join(t.TempDir(), "release")
	late := make(chan string, 1)
	out, err := Command{
		Line:       `(until [ -e "$RELEASE" ]; do sleep 0.02; done; echo lost; echo late >&2) & echo reply`,
		Env:        []string{"RELEASE=" + release},
		LateStderr: writerFunc(func(p []byte) { late <- string(p) }),
	}.Output(t.Context(), 100)
	if string(out) != "reply\n" || err != nil {
		t.Errorf("got %q, %v; want the reply", out, err)
	}
	if err := os.WriteFile(release, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if got := testwait.Receive(t, "its standard error", late); got != "late\n" {
		t.Errorf("got %q, want late", got)
	}
}

func TestOutput(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ line, out, err string }{
		{line: "cat", out: "input"},
		{line: "echo warning >&2"},
		{line: "yes", err: "exceeds the limit of 100 bytes"},
		{line: "seq 1000 >&2; echo the cause >&2; exit 3", err: "1000\nthe cause (exit status 3)"},
	} {
		out, err := Output(t.Context(), c.line, []byte("input"), 100)
		if string(out) != c.out || (err == nil) != (c.err == "") || err != nil && !strings.HasSuffix(err.Error(), c.err) {
			t.Errorf("%s: got %q, %v; want %q, %q", c.line, out, err, c.out, c.err)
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
		err := Command{Line: "./script"}.Run(t.Context())
		if err == nil || errors.As(err, new(*StartError)) != unstarted {
			t.Errorf("%s: got %T: %v, want StartError=%v", firstLine, err, err, unstarted)
		}
	}
}

func TestCommandInheritsNoSecretOrMemoryLimit(t *testing.T) {
	for _, c := range []struct {
		name, value string
		inherited   bool
	}{
		{"PARLEY_KEY", "a2V5", false},
		{"PARLEY_HTTP_TOKEN", "token", false},
		{"PARLEY_PROXY", "bob:hunter2@proxy:3128", false},
		{"PARLEY_JOIN", "parley1+secret", false},
		{"GOMEMLIMIT", "64MiB", false},
		{"PARLEY_PROXY", "proxy:3128", true},
		{"PARLEY_KEY_FILE", "cluster.key", true},
		{"DATABASE_URL", "postgres://app:secret@db", true},
	} {
		t.Setenv(c.name, c.value)
		out, err := Output(t.Context(), `printf %s "$`+c.name+`"`, nil, 100)
		if err != nil || (string(out) == c.value) != c.inherited {
			t.Errorf("%s=%s: the command got %q, %v; want inherited=%v", c.name, c.value, out, err, c.inherited)
		}
	}
}
