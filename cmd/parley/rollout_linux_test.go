//go:build integration

package main

import (
	"strings"
	"testing"
)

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
