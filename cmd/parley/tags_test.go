//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSeveralTagsInOneValue(t *testing.T) {
	h := newHost(t)
	config := filepath.Join(h.dir, "parley.toml")
	configure := func(text string) {
		t.Helper()
		if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	configure(`tag = ["zones=a,b"]`)
	h.agent("node1", "--config", config)
	for _, line := range []string{"tags set zones=a,c", "reload", "members --tag zones=a,c", "agent --check --tag zones=a,b"} {
		h.must(strings.Fields(line)...)
	}

	configure(`tag = ["role=web,zone=a"]`)
	refusal := []string{`invalid tag "role=web,zone=a"`, "role=web and zone=a"}
	h.wantOutput(1, refusal, "agent", "--check", "--config", config)
	h.wantOutput(1, refusal, "reload")
	h.wantOutput(1, refusal, "agent", "--check", "--tag", "role=web,zone=a")
	h.wantOutput(1, refusal, "members", "--tag", "role=web,zone=a")
	h.wantOutput(1, []string{"repeat --tag"}, "members", "--tag", "role,zone")
	h.wantOutput(1, refusal, "tags", "set", "role=web,zone=a")
	h.wantOutput(1, refusal, "ca", "issue", "--init", "--ca", filepath.Join(h.dir, "ca"), "--out", h.dir, "--tag", "role=web,zone=a", "n")
	h.wantOutput(1, refusal, "ca", "invite", "--ca", filepath.Join(h.dir, "none"), "--tag", "role=web,zone=a", "n")
	h.wantOutput(3, []string{"selects by one tag"}, "send", "@role=db,zone=a", "x")

	h.wantOutput(0, []string{`zones="a,c"`}, "members")
	h.wantOutput(0, []string{`zones="a,c"`}, "info")
	if got := h.must("tags") + h.must("tags", "--json"); got != "zones=a,c\n"+`{"zones":"a,c"}`+"\n" {
		t.Errorf("got %q, want the tag unquoted, and unchanged by the reloads", got)
	}
}
