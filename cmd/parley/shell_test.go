//go:build integration && unix

package main

import (
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

func TestCompletionInBash(t *testing.T) {
	h := newHost(t)
	h.installProgram()
	one, _ := h.pair()
	h.start("", "sp", "respondent", "-a", "node1", "--listen", "health", "--data", "ok").awaitURL()
	h.must("context", "add", "prod", "--join", one.addr, "--cluster", filepath.Base(h.dir), "--profile", "lan")
	script := h.must("completion", "bash")
	for line, want := range map[string]string{
		"send -a ":                                "node1 node2",
		"send --agent=n":                          "node1 node2",
		"send -a node1 --wait ":                   "node1 node2",
		"ping --context prod n":                   "node1 node2",
		"cp -s parley/node1.sock file ":           "node1: node2:",
		"survey -a node1 ":                        "health",
		"addr -a node1 node1 h":                   "health/respondent",
		"sp req -a node1 --dial parley://node1/h": "//node1/health",
	} {
		// Completion gives up silently on a slow agent, so it may take another Tab.
		var got string
		eventually(t, "candidates for "+line, func() bool {
			got = h.bash(script+`COMP_LINE=$TYPED COMP_POINT=${#TYPED}; _parley_complete; printf %s "${COMPREPLY[*]}"`, "TYPED=parley "+line).End(0)
			return got != ""
		})
		if got != want {
			t.Errorf("%q is completed with %q, want %q", line, got, want)
		}
	}
}

func TestReplyAtATerminal(t *testing.T) {
	if _, err := exec.LookPath("script"); err != nil || runtime.GOOS != "linux" {
		t.Skip("needs script(1) of Linux for a terminal")
	}
	h := newHost(t)
	h.installProgram()
	h.agent("node1")
	h.listen("node1", "--exec", "cat")
	for _, body := range []string{"a\x1b[2J", "a\x1b[2J\n"} {
		if got := h.bash(`script -qec 'parley request node1 "$BODY"' /dev/null`, "SHELL=/bin/sh", "BODY="+body).End(0); got != `a\x1b[2J`+"\r\n" {
			t.Errorf("terminal: got %q for %q, want it escaped", got, body)
		}
		if got := h.must("request", "node1", body); got != body {
			t.Errorf("pipe: got %q, want %q", got, body)
		}
	}
}

func TestQueryAtATerminal(t *testing.T) {
	if _, err := exec.LookPath("script"); err != nil || runtime.GOOS != "linux" {
		t.Skip("needs script(1) of Linux for a terminal")
	}
	h := newHost(t)
	h.installProgram()
	h.agent("node1")
	h.listen("node1", "--exec", "cat")
	for pipe, wantProgress := range map[string]bool{"": true, " >/dev/null": true, " | cat": false} {
		got := h.bash(`script -qec "parley request --all --to node1 --timeout 1m hello$PIPE" /dev/null`, "SHELL=/bin/sh", "TERM=xterm", "PIPE="+pipe).End(0)
		if strings.Contains(got, "0 of 1 done; waiting for node1") != wantProgress || !strings.Contains(got, "1 node replied in") {
			t.Errorf("with %q: got %q, want a summary and progress = %v", pipe, got, wantProgress)
		}
	}
}

func TestWaitForOwnAgent(t *testing.T) {
	h := newHost(t)
	two := h.agent("node2")
	var calls []*process
	for _, args := range []string{"send -a node1 node2 sent", "push -s parley/node1.sock node2 pushed", "ping -a node1 node2 -c1"} {
		calls = append(calls, h.start("", append(strings.Fields(args), "--wait", "--timeout", "1h")...))
	}
	h.fails(2, []string{"gave up waiting", "node1"}, "send", "-a", "node1", "--wait", "--timeout", "100ms", "node2", "x")
	h.agent("node1", "--join", two.addr)
	for _, p := range calls {
		p.wantExit(0)
	}
	two.awaitStdout(`"sent"`)
	two.awaitStdout(`"pushed"`)
}
