//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Doctor and the metrics report a map that cannot be stored, until it can. The agent stays ready.
func TestFailingMapWritesAreReported(t *testing.T) {
	h := newHost(t)
	obstacle := filepath.Join(h.dataDir("node1"), "maps") // a file where the directory belongs
	one := h.agent("node1", "--data-dir", h.dataDir("node1"), "--map", "flags", "--monitor", "127.0.0.1:0")
	if err := os.WriteFile(obstacle, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	h.must("map", "set", "flags", "uploads", "20")
	one.says("cannot store a shared map")
	h.says(6, []string{"1 finding"}, "doctor")
	const fault = `parley_store_faults{fault="write_error",store="maps"} `
	one.monitored("GET /metrics", 200, fault+"1")
	one.monitored("GET /status.json", 200, "Writes to the map storage of `node1` are failing")
	one.monitored("GET /readyz", 200, "ready")

	if err := os.Remove(obstacle); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "the map is stored", func() bool { return strings.Contains(one.monitored("GET /metrics", 200, fault), fault+"0") })
	h.must("doctor")
}

// A node that restarts alone reports the peer that it remembers, until the operator forgets that peer.
func TestIsolatedNodeIsReported(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1")
	two := h.agent("node2", "--data-dir", h.dataDir("node2"), "--join", one.addr)
	h.says(0, []string{"nothing to forget"}, "members", "--agent", "node1", "--forget", "--name", "node9")
	one.stop()
	h.becomes("node2", "node1", "left")
	two.stop()

	h.agentNotReady("node2", "--data-dir", h.dataDir("node2"), "--retry-join", one.addr).says("retrying")
	if out := h.do("doctor").out; !strings.Contains(out, "node2 cannot reach any of its known peers") {
		t.Errorf("doctor prints:\n%s", out)
	}
	h.says(0, []string{"forgot 1 node"}, "members", "--forget", "--name", "node1")
	if out := h.do("doctor").out; strings.Contains(out, "FAIL  node_missing") {
		t.Errorf("after following the advice, doctor prints:\n%s", out)
	}
}
