//go:build integration && unix

package main

import (
	"strings"
	"testing"
)

func TestMissingOutboxFlagIsReported(t *testing.T) {
	h := newHost(t)
	host := h.runs("store", "init", "--outbox-at", "store", "store")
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

	h.must("send", "--agent", "web", "--outbox", "@workers", "local")
	web.awaitStderr("the same --outbox-at as store")
	h.awaitFinding("store", "shared_outbox", "stores group jobs locally")

	web.stop()
	web = h.runs("web", "agent", "--join", invitation, "--outbox-at", "store")
	h.must("send", "--agent", "web", "--outbox", "@workers", "shared")
	if out := h.do("doctor", "--agent", "store").out; strings.Contains(out+web.Err()+host.Err(), "group job was stored") || strings.Contains(out, "jobs locally") {
		t.Errorf("the warning remains with the flag set:\n%s%s", out, web.Err())
	}
}
