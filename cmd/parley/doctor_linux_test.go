//go:build integration

package main

import (
	"fmt"
	"strings"
	"testing"
)

func TestDoctorIsBriefInTerminal(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_AGENT=node1", "PARLEY_PRINT=", "NO_COLOR=1")
	h.save("agent.toml", "[[handler]]\ntopic = 'slow'\nworker = 'sleep 600'\n")
	h.agentWithStartingHandler("node1", "--config", "agent.toml")
	h.fails(7, nil, "request", "--topic", "typo", "node1", "x")

	var piped string
	eventually(t, "doctor has a note", func() bool {
		piped = h.do("doctor").out
		return strings.Contains(piped, "NOTE")
	})
	count := fmt.Sprintf("%d checks passed; %d did not apply.", strings.Count(piped, "PASS  "), strings.Count(piped, "SKIP  "))
	if !strings.Contains(piped, "PASS  ") || strings.Contains(piped, "checks passed") {
		t.Errorf("piped output:\n%s\nwant PASS lines without a summary", piped)
	}
	p, _ := h.inTerminal("doctor")
	p.wantExit(6)
	p.awaitStderr("1 finding.")
	if screen := p.Err(); !matches(`(?s)^NOTE +handler_starting .*WARN +no_listener .*\n`+count, screen) || matches("PASS|SKIP", screen) {
		t.Errorf("want the note, the finding and %q, but the terminal shows:\n%s", count, screen)
	}
	p, _ = h.inTerminal("doctor", "--json")
	p.awaitStderr(`"result":"PASS"`)
	p.wantExit(6)
}
