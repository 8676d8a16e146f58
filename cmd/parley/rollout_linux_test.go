//go:build integration

package main

import (
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestQueryWithoutATargetLeavesTimeToCancel(t *testing.T) {
	h := newHost(t)
	h.agent("node1")
	h.listen("node1", "--exec", "tr a-z A-Z")
	const warning = "press Ctrl-C within 3s"

	start := time.Now()
	p, _ := h.inTerminal("request", "--all", "--timeout", "1m", "webservers")
	p.wantExit(0)
	awaitStderr(t, p, "WEBSERVERS")
	if took := time.Since(start); took < 3*time.Second || !strings.Contains(p.Err(), warning) {
		t.Errorf("after %v, the terminal shows %q; want a warning and a wait", took, p.Err())
	}

	eventually(t, "Ctrl-C cancels the query", func() bool { // a busy machine may need more than three seconds to send the signal
		p, _ = h.inTerminal("request", "--all", "--timeout", "1m", "webservers")
		awaitStderr(t, p, warning)
		_ = p.cmd.Process.Signal(syscall.SIGINT) // it may have exited already
		eventually(t, "the query ends", func() bool { return strings.Contains(p.Err(), "parley: ") || strings.Contains(p.Err(), "replied in") })
		return strings.Contains(p.Err(), "no node has received it")
	})

	p, _ = h.inTerminal("request", "--all", "--timeout", "1m", "--to", "*", "webservers")
	awaitStderr(t, p, "WEBSERVERS")
	if strings.Contains(p.Err(), warning) {
		t.Errorf("with a target, the terminal shows %q; want no wait", p.Err())
	}
}

func TestRolloutReportsWhereItStoppedWhenItsOutputCloses(t *testing.T) {
	h, s := newHost(t), restartScripts{t, t.TempDir()}
	h.installProgram()
	h.webFleet(s.command("web1"), "true")
	pipeline := `parley request --all --agent admin --to @role=web --parallel 1 --timeout 1m 2>"$DIR/err" </dev/null |
		{ exec <&-; touch "$DIR/web1.release"; }; cat "$DIR/err"`
	if got := h.bash(pipeline, "DIR="+s.dir).End(0); !strings.Contains(got, "parley request --all --to web2 ") {
		t.Errorf("got %q, want a command for web2", got)
	}
}
