//go:build integration && unix

package main

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// notifications stands in for systemd. It returns a host whose agents notify it, and a function that reads
// notifications until one contains text. That function returns the earlier ones.
func (h *host) notifications() (unit *host, until func(text string) string) {
	socket := filepath.Join(h.dir, "notify")
	systemd, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { systemd.Close() })
	unit = new(*h)
	unit.env = append(unit.env[:len(unit.env):len(unit.env)], "NOTIFY_SOCKET="+socket)
	return unit, func(text string) (earlier string) {
		h.t.Helper()
		_ = systemd.SetDeadline(time.Now().Add(waitLimit))
		for buf := make([]byte, 4096); ; {
			n, _, err := systemd.ReadFrom(buf)
			if err != nil {
				h.t.Fatalf("systemd got %q, but no %q: %v", earlier, text, err)
			}
			if strings.Contains(string(buf[:n]), text) {
				return earlier
			}
			earlier += string(buf[:n]) + "\n"
		}
	}
}

// agentWithStartingHandler starts an agent, and waits until only a handler keeps it from being ready.
func (h *host) agentWithStartingHandler(name string, args ...string) *node {
	h.t.Helper()
	n := h.agentNotReady(name, args...)
	eventually(h.t, name+" has joined", func() bool {
		return strings.Contains(h.do("info", "--ready", "--agent", name).err, "a handler has not started")
	})
	return n
}

func TestAllReadinessSignalsAgree(t *testing.T) {
	h := newHost(t)
	write := func(name, text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const config = "monitor = 0\n[[handler]]\ntopic = 'a'\nworker = 'test -e fixed && cat'\n"
	write("agent.toml", config)
	unit, notified := h.notifications()
	n := unit.agentNotReady("node1", "--config", "agent.toml")
	wantNotReady := func() {
		t.Helper()
		eventually(t, "there is no ready file", func() bool { return gone(n.ready) })
		n.monitored("GET /readyz", 503, "has not started")
		h.fails(1, []string{"has not started"}, "info", "--ready")
	}
	wantReady := func() {
		t.Helper()
		n.awaitReady()
		n.monitored("GET /readyz", 200, "ready")
		h.must("info", "--ready")
	}

	if earlier := notified("EXTEND_TIMEOUT_USEC=90000000\nSTATUS=not ready: the handler"); earlier != "" {
		t.Errorf("systemd got %q before the handler had started", earlier)
	}
	wantNotReady()
	write("fixed", "")
	notified("READY=1")
	wantReady()

	write("agent.toml", config+"[[handler]]\ntopic = 'b'\nworker = 'exit 1'\n")
	h.do("reload")
	wantNotReady()
	write("agent.toml", config)
	h.must("reload")
	wantReady()
}

func TestOutboxServerIsReadyForSystemdOnlyWhenItHasCaughtUp(t *testing.T) {
	const list = "s1,s2,s3"
	c := newOutboxCluster(t, list)
	for _, name := range strings.Split(list, ",") { // a cold start, in which each server waits for the one before
		c.agents[name] = c.agent(name, "--outbox-at", list, "--data-dir", name, "--join", c.agents["web"].addr)
	}
	c.awaitRedundancy(list)
	c.interrupt("s1")
	c.store("missed")
	unit, notified := c.notifications()
	unit.agentNotReady("s1", "--outbox-at", list, "--data-dir", "s1", "--join", c.agents["web"].addr)
	notified("READY=1")
	c.must("info", "--ready", "--agent", "s1")
}
