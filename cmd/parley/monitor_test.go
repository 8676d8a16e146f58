//go:build integration && unix

package main

import (
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// monitored makes a request to the monitor of n and returns the body, which must contain want.
// headers are pairs of name and value.
func (n *node) monitored(request string, status int, want string, headers ...string) string {
	n.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	req, err := http.NewRequest(method, n.Await(`monitor +(http://127\.0\.0\.1:\d+)\n`)[1]+path, nil)
	if err != nil {
		n.t.Fatal(err)
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	req.Host, req.Close = req.Header.Get("Host"), true
	resp, err := (&http.Client{Timeout: waitLimit}).Do(req)
	if err != nil {
		n.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != status || !strings.Contains(string(body), want) || resp.Header.Get("X-Content-Type-Options") != "nosniff" {
		n.t.Errorf("%s %q: %s %v, %v; want %d with %q:\n%.500s", request, headers, resp.Status, resp.Header, err, status, want, body)
	}
	return string(body)
}

func TestMonitor(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_MONITOR=:0")
	one := h.agent("node1", "--monitor-host", "Allowed.test")
	two := h.agent("node2", "--join", one.addr)
	h.must("send", "-a", "node2", "node1", "hello")
	two.monitored("GET /metrics", 200, `parley_send_seconds_count{kind="send"} 1`)
	page := two.monitored("GET /metrics", 200, "\n# EOF\n", "Accept", "application/openmetrics-text;version=1.0.0")
	for _, family := range regexp.MustCompile(`# TYPE \w+ `).FindAllString(page, -1) {
		if strings.Count(page, family) > 1 {
			t.Errorf("OpenMetrics forbids a second %q", family)
		}
	}
	if !strings.Contains(page, "\ngo_memstats_alloc_bytes_total ") {
		t.Error("the allocated bytes are missing")
	}
	two.monitored("GET /metrics/peers", 200, `parley_peer_connections{peer="node1"}`)
	two.kill()

	for _, path := range []string{"/", "/status.json", "/metrics", "/metrics/peers"} {
		one.monitored("GET "+path, 403, "--monitor-host", "Host", "foreign.test")
		one.monitored("POST "+path, 405, "is read-only")
	}
	for _, host := range []string{"localhost", "node1:1", "allowed.test"} {
		one.monitored("GET /", 200, "<html", "Host", host)
	}
	one.monitored("GET /metrics", 200, "parley_monitor_rejected_total 4")
	one.monitored("GET /v1/members", 404, "")
	one.monitored("GET /livez", 200, "live", "Host", "balancer.test")
	one.monitored("GET /readyz", 200, "ready", "Host", "balancer.test")
	if strings.Contains(one.Err(), "other machines can read") {
		t.Error("a monitor with only a port is not bound to loopback")
	}
	h.fails(1, []string{"--monitor", "HOST:PORT"}, "agent", "--name", "node3", "--bind", "127.0.0.1:0", "--monitor", "on")
}

// The agent is live while a seed rejects it, and ready once it has joined. It reports the same states to systemd.
func TestSystemdNotifications(t *testing.T) {
	h := newHost(t)
	h.must("keygen", "--out", filepath.Join(h.dir, "key"))
	seed := h.agent("keyed", "--key-file", filepath.Join(h.dir, "key"))
	socket, config := filepath.Join(h.dir, "notify"), filepath.Join(h.dir, "agent.toml")
	if err := os.WriteFile(config, []byte("monitor = 0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	systemd, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	_ = systemd.SetDeadline(time.Now().Add(waitLimit))
	expect := func(want ...string) {
		t.Helper()
		for buf := make([]byte, 4096); len(want) > 0; {
			n, _, err := systemd.ReadFrom(buf)
			if got := string(buf[:n]); regexp.MustCompile("^" + want[0] + "$").MatchString(got) {
				want = want[1:]
			} else if got != "WATCHDOG=1" {
				t.Fatalf("got %q, %v; want %s", got, err, want[0])
			}
		}
	}
	unit := *h
	unit.env = append(unit.env, "NOTIFY_SOCKET="+socket, "WATCHDOG_USEC=3000000", "WATCHDOG_PID=")
	n := unit.agentNotReady("node1", "--config", config, "--retry-join", seed.addr)
	n.awaitStderr("not ready, still trying")
	n.monitored("GET /livez", 200, "live")
	n.monitored("GET /readyz", 503, "not ready: the agent is still joining")
	n.signal(syscall.SIGHUP) // a reload must not report it as ready
	n.awaitStderr("configuration reloaded")
	expect("STATUS=not ready, still trying: .+", "WATCHDOG=1", "WATCHDOG=1")

	h.agent("node2", "--join", n.Await(`gossip +(127\S+) `)[1])
	expect("READY=1\nSTATUS=")
	n.monitored("GET /readyz", 200, "ready")
	reloadWith := func(content, status string) {
		t.Helper()
		if err := os.WriteFile(config, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		n.signal(syscall.SIGHUP)
		expect("RELOADING=1\nMONOTONIC_USEC=[0-9]+", "READY=1\nSTATUS="+status)
	}
	reloadWith("not toml", "the last reload failed.*line 1.*")
	reloadWith("[[handler]]\nexec = 'echo x$NOTIFY_SOCKET$WATCHDOG_USEC'\n", "")
	if inherited := h.must("request", "--wait", "-a", "node1", "node1", "body"); strings.TrimSpace(inherited) != "x" {
		t.Errorf("the handler printed %s, want no systemd variables", inherited)
	}
	n.signal(syscall.SIGTERM)
	expect("STOPPING=1\nSTATUS=")
	n.wantExit(0)

	unit.start("", "agent", "--identity", "etc/identity").wantExit(8)
	expect(`STATUS=the identity in etc/identity cannot be used: .*"parley ca issue NAME".*`)
}

func TestSeedsFromACommand(t *testing.T) {
	h := newHost(t)
	seed := `exec:printf '%s,\r\n' ` + h.agent("node1").addr
	byVariable := *h
	byVariable.env = append(byVariable.env, "PARLEY_RETRY_JOIN="+seed)
	byVariable.agent("node2")
	h.awaitStatus("node1", "node2", "alive")
	h.must("send", "--join", seed, "--timeout", "1m", "node2", "hello")
	h.fails(5, []string{"exit status 3", "no such region"}, "members", "--timeout", "1m", "--join", "exec:echo no such re''gion >&2; exit 3")
	h.fails(5, []string{"runs seed commands only from its own"}, "join", "-a", "node2", "exec:true")
}
