//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSeveralTagsInOneValue(t *testing.T) {
	const (
		warning = `"role=web,zone=a" is one tag, role, with the value "web,zone=a"`
		asFlags = "--tag role=web --tag zone=a"
	)
	h := newHost(t)
	config := filepath.Join(h.dir, "parley.toml")
	configure := func(text string) {
		t.Helper()
		if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	configure(`tag = ["zones=a,b"]`)
	one := h.agent("node1", "--config", config)
	for _, line := range []string{"reload", "tags set zones=a,b", "members --tag zones=a,b", "agent --check --tag zones=a,b"} {
		if r := h.do(strings.Fields(line)...); r.code != 0 || strings.Contains(r.err, "one tag") {
			t.Errorf("%s: got %+v, want success without a warning", line, r)
		}
	}

	configure(`tag = ["role=web,zone=a"]`)
	h.wantOutput(0, []string{warning, `tag = ["role=web", "zone=a"]`}, "agent", "--check", "--config", config)
	h.wantOutput(0, []string{warning, `tag = ["role=web", "zone=a"]`}, "reload")
	one.awaitStderr("is one tag")
	h.wantOutput(0, []string{warning, asFlags}, "agent", "--check", "--tag", "role=web,zone=a")
	h.wantOutput(0, []string{warning, asFlags, "node1"}, "members", "--tag", "role=web,zone=a")
	h.wantOutput(0, []string{"repeat --tag"}, "members", "--tag", "role,zone")
	h.wantOutput(0, []string{warning, "write role=web zone=a"}, "tags", "set", "role=web,zone=a")
	h.wantOutput(1, []string{warning, asFlags}, "ca", "issue", "--init", "--ca", filepath.Join(h.dir, "ca"), "--out", h.dir, "--tag", "role=web,zone=a", "n")
	h.wantOutput(1, []string{warning, asFlags}, "ca", "invite", "--ca", filepath.Join(h.dir, "none"), "--tag", "role=web,zone=a", "n")
	h.wantOutput(3, []string{"selects by one tag"}, "send", "@role=db,zone=a", "x")

	h.wantOutput(0, []string{`role="web,zone=a"`}, "members")
	h.wantOutput(0, []string{`role="web,zone=a"`}, "info")
	if got := h.must("tags") + h.must("tags", "--json"); got != "role=web,zone=a\n"+`{"role":"web,zone=a"}`+"\n" {
		t.Errorf("got %q, want the tag unquoted and unchanged", got)
	}
	if got := h.must("reload", "--json") + h.must("info", "--json"); strings.Contains(got, "one tag") {
		t.Errorf("the warning is in the JSON output: %s", got)
	}
}
