//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Doctor and the metrics report a map for as long as it cannot be stored. The agent stays ready.
func TestFailingMapWritesAreReported(t *testing.T) {
	h := newHost(t)
	obstacle := filepath.Join(h.dataDir("node1"), "maps") // a file where the directory belongs
	one := h.agent("node1", "--data-dir", h.dataDir("node1"), "--map", "flags", "--monitor", "127.0.0.1:0")
	if err := os.WriteFile(obstacle, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	h.must("map", "set", "flags", "uploads", "20")
	one.awaitStderr("cannot store a shared map")
	h.wantOutput(6, []string{"1 finding"}, "doctor")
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
	h.wantOutput(0, []string{"nothing to forget"}, "members", "--agent", "node1", "--forget", "--name", "node9")
	one.stop()
	h.awaitStatus("node2", "node1", "left")
	two.stop()

	h.agentNotReady("node2", "--data-dir", h.dataDir("node2"), "--retry-join", one.addr).awaitStderr("retrying")
	if out := h.do("doctor").out; !strings.Contains(out, "node2 cannot reach any of its known peers") {
		t.Errorf("doctor does not report the isolation:\n%s", out)
	}
	h.wantOutput(0, []string{"forgot 1 node"}, "members", "--forget", "--name", "node1")
	if out := h.do("doctor").out; strings.Contains(out, "FAIL  node_missing") {
		t.Errorf("doctor still reports node_missing after its advice was followed:\n%s", out)
	}
}

func TestFailingEventHandlerIsAFinding(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_AGENT=ops", "PARLEY_MONITOR=:0")
	const healthy = "[[event-handler]]\nexec = 'test -e once || { touch once; exit 1; }'\n"
	h.save("lb.toml", healthy+"[[event-handler]]\nexec = 'cat hunter2'\n")
	ops := h.agent("ops")
	lb := h.agent("lb", "--config", "lb.toml", "--join", ops.addr)
	const troubled = `parley_handlers_troubled{trouble="failing"}`
	eventually(t, "the handler is failing", func() bool { return lb.metric(troubled) > 0 })

	r := h.do("doctor", "--gather", "report.json")
	if r.code != 6 || !matches(`FAIL +handler_failing +The event handler #2 on lb keeps failing`, r.out) || !strings.Contains(r.err, "1 finding.") {
		t.Errorf("doctor: got %+v, want exit code 6 and one handler_failing finding", r)
	}
	remote, local := h.must("info", "lb"), h.must("info", "--agent", "lb")
	if !matches(`event-handler +#2: no success for`, remote) || !matches(`no success for .* last error: cat: hunter2`, local) {
		t.Errorf("info disagrees with doctor:\n%s\n%s", remote, local)
	}
	gathered, _ := os.ReadFile(filepath.Join(h.dir, "report.json"))
	if shown := r.out + remote + string(gathered) + lb.monitored("GET /status.json", 200, "event handler #2"); strings.Contains(shown, "hunter2") {
		t.Errorf("the command or its error is exposed:\n%s", shown)
	}
	lb.monitored("GET /readyz", 200, "ready")
	h.must("info", "--agent", "lb", "--ready", "--handlers")

	h.save("lb.toml", healthy)
	h.must("reload", "--agent", "lb")
	if lb.metric(troubled) != 0 || lb.metric("parley_event_handler_failures_total") < 3 {
		t.Error("after a reload, the handler still counts as failing, or its failures are forgotten")
	}
	eventually(t, "doctor passes", func() bool { return h.do("doctor").code == 0 })
}
