//go:build integration && unix

package main

import (
	"bufio"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestPublishAndSubscribe(t *testing.T) {
	h := newHost(t)
	config := filepath.Join(h.dir, "agent.toml")
	if err := os.WriteFile(config, []byte("[[handler]]\nsubscribe = 'orders.*'\ngroup = 'billing'\nexec = 'grep -v bad'\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	one := h.agent("node1", "--config", config)
	h.agent("node2", "--join", one.addr)
	h.shows(`subscriber +"grep -v bad" for orders`, "info", "--agent", "node1")
	subscribe := func(args ...string) *process {
		p := h.start("", append([]string{"sub", "--agent", "node2"}, args...)...)
		p.awaitStderr("subscribed at node2")
		return p
	}

	h.must("pub", "--agent", "node1", "--keep", "orders.eu.new", "kept")
	two := subscribe("orders.*.new", "--raw", "--count", "2")
	member := subscribe("orders.*", "--queue", "audit", "--exec", "cat")
	out := h.must("publish", "--agent", "node1", "--acked", "--json", "--timeout", "1m", "orders.us.new", "live")
	if !strings.Contains(out, `"handled":["node1@billing","node2","node2@audit"]`) {
		t.Errorf("got receipt %s, want all three subscribers handled", out)
	}
	two.awaitStdout("kept\nlive\n")
	two.wantExit(0)

	eventually(t, "a complete receipt", func() bool { // a publish waits only a second for the subscriptions, which a slow machine may miss
		return strings.Contains(h.must("publish", "--join", one.addr, "--wait", "--json", "--timeout", "1m", "orders.old", "from afar"), `"complete":true`)
	})
	member.awaitStdout("from afar")
	bad := h.start("", "publish", "--agent", "node1", "--acked", "--timeout", "1m", "orders.old", "bad")
	bad.awaitStdout("HANDLER FAILED")
	bad.wantExit(6)
	typo := h.start("", "publish", "--agent", "node1", "--require", "odrers.new", "x")
	typo.awaitStderr(`did you mean "orders.new"`)
	typo.wantExit(7)
	release := h.start("", "publish", "--agent", "node1", "--keep", "price.tea", "")
	release.awaitStderr("no longer kept")
	release.wantExit(0)
	member.signal(syscall.SIGTERM)
	member.wantExit(0)
}

func TestTopicEventsResume(t *testing.T) {
	testwait.LongOnly(t)
	h := newHost(t)
	one := h.agent("node1", "--http", "127.0.0.1:0")
	two := h.agent("node2", "--join", one.addr, "--http", "127.0.0.1:0")
	publish := func(body string) {
		h.httpOf("node1").call(202, `"nodes":1`, "POST", "/v1/topics/orders.new", body)
	}
	var lastID string
	var stream *http.Response
	var lines *bufio.Scanner
	connect := func() {
		w := h.httpOf("node2")
		w.lastEventID = lastID
		stream = w.open("GET", "/v1/topics/orders.*", "")
		lines = bufio.NewScanner(stream.Body)
	}
	next := func(want string) {
		t.Helper()
		for lines.Scan() && !strings.HasPrefix(lines.Text(), "data: ") {
			if id, ok := strings.CutPrefix(lines.Text(), "id: "); ok {
				lastID = id
			}
		}
		if !strings.Contains(lines.Text(), want) {
			t.Fatalf("the next event is %q (%v), want %s", lines.Text(), lines.Err(), want)
		}
	}
	fetched := func() { // a first publish waits only a second for the subscriptions, which a slow machine may miss
		eventually(t, "a complete receipt", func() bool {
			return strings.Contains(h.must("publish", "--agent", "node1", "--json", "other", "x"), `"complete":true`)
		})
	}
	restart := func(n, seed *node) *node {
		n.kill()
		if err := os.Remove(n.ready); err != nil {
			t.Fatal(err)
		}
		return h.agent(n.name, "--join", seed.addr, "--http", "127.0.0.1:0")
	}

	connect()
	fetched()
	publish("first")
	next("first")
	stream.Body.Close()
	publish("while away")
	connect()
	next("while away")

	one = restart(one, two)
	fetched()
	publish("from the next instance")
	next("from the next instance")

	restart(two, one)
	connect()
	next(`"lagged"`)
	publish("to the next instance")
	next("to the next instance")
}
