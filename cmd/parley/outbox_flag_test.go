//go:build integration && unix

package main

import (
	"strings"
	"testing"
)

func TestMissingOutboxFlagIsRefused(t *testing.T) {
	h := newHost(t)
	h.runs("store", "init", "--outbox-at", "store", "store")
	invite := func(name string, flags ...string) string {
		t.Helper()
		r := h.do(append([]string{"ca", "invite", name}, flags...)...)
		if r.code != 0 || !strings.Contains(r.err, "--outbox-at store\n") || len(strings.Fields(r.out)) != 1 {
			t.Fatalf("ca invite %s: got exit code %d, output %q, errors %q; want one invitation and a hint about --outbox-at", name, r.code, r.out, r.err)
		}
		return strings.TrimSpace(r.out)
	}
	invitation := invite("web")
	web := h.runs("web", "agent", "--join", invitation)
	invite("second", "--agent", "web")

	r := h.do("send", "--agent", "web", "--outbox", "@workers", "lost")
	if r.code != 1 || !strings.Contains(r.err, "the same --outbox-at as store, or with --outbox-at :local") {
		t.Errorf("got exit code %d and %q, want 1 and the remedy", r.code, r.err)
	}
	for _, outboxAt := range []string{":local", "store"} {
		web.stop()
		web = h.runs("web", "agent", "--join", invitation, "--outbox-at", outboxAt)
		h.must("send", "--agent", "web", "--outbox", "@workers", outboxAt)
	}
	if out := h.do("outbox", "ls", "--agent", "store", "--json").out; strings.Count(out, "\n") != 1 {
		t.Errorf("the shared outbox lists %q, want only the second job", out)
	}
}
