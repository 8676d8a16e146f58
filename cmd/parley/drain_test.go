//go:build integration && unix

package main

import (
	"strings"
	"syscall"
	"testing"
)

func TestDrainIsCancelledWithItsCommand(t *testing.T) {
	h := newHost(t)
	h.agent("node1", "--data-dir", h.dataDir("node1"), "--http", "127.0.0.1:0")
	h.stores("away", "first")
	for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		drain := h.start("", "leave", "--drain")
		drain.awaitStderr("draining: 1 waiting message")
		h.fails(2, []string{"NOT DELIVERED", "node1 is draining"}, "send", "--outbox", "away", "refused")
		h.httpOf("node1").call(503, "NOT DELIVERED", "POST", "/v1/nodes/away/outbox", "refused")
		h.fails(1, []string{"draining"}, "info", "--ready")
		drain.signal(signal)
		if signal == syscall.SIGINT {
			drain.awaitStderr("interrupted with 1 waiting message")
		}
		if drain.wait() == 0 {
			t.Errorf("the drain succeeded after %v", signal)
		}
		eventually(t, "the agent is ready", func() bool { return h.do("info", "--ready").code == 0 })
	}
	h.stores("away", "second")
	if r := h.do("leave"); r.code != 0 || !strings.Contains(r.err, h.dataDir("node1")+" still holds 2 waiting messages") {
		t.Errorf("got %+v, want success and a warning about 2 waiting messages", r)
	}
}
