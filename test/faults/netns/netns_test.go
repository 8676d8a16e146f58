//go:build integration && linux

package netns

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// cluster starts one agent on each host with the given bind address and waits until they form a cluster.
func cluster(t *testing.T, hosts []*host, bind string) []*agent {
	t.Helper()
	var agents []*agent
	for i, h := range hosts {
		flags := []string{"--bind", bind}
		for _, seed := range hosts {
			if i == 0 || seed == h {
				continue
			}
			flags = append(flags, "--retry-join", seed.IP+":7946")
		}
		agents = append(agents, h.start(t, "node"+strings.TrimPrefix(h.Name, "h"), flags...))
	}
	for _, a := range agents {
		a.waitStatus(t, "alive", agents...)
	}
	return agents
}

func everyPair[A comparable](agents []A, do func(from, to A)) {
	for _, from := range agents {
		for _, to := range agents {
			if from != to {
				do(from, to)
			}
		}
	}
}

// A node bound to 0.0.0.0 advertises the address of its default route, for both gossip and endpoints, and ignores an
// unrouted interface.
func TestAdvertisedAddress(t *testing.T) {
	t.Parallel()
	agents := cluster(t, newNetwork(t, 2), "0.0.0.0:7946")
	everyPair(agents, func(from, to *agent) {
		if got := from.Members()[to.Name].Addr; got != to.IP+":7946" {
			t.Errorf("%s lists %s at %s, want %s:7946", from.Name, to.Name, got, to.IP)
		}
		checkEndpoints(t, from, to)
		from.mustSend(t, to, "from-"+from.Name+"-to-"+to.Name)
	})
}

// checkEndpoints checks that from lists all of to's endpoints at to's IP address.
func checkEndpoints(t *testing.T, from, to *agent) {
	t.Helper()
	out, errs, code := from.Run("addr", "--all", to.Name)
	if code != 0 || !strings.Contains(out, "tcp://") {
		t.Fatalf("addr %s: exit %d: %s%s", to.Name, code, out, errs)
	}
	for field := range strings.FieldsSeq(out) {
		if u, err := url.Parse(field); err == nil && strings.HasSuffix(u.Scheme, "tcp") && u.Hostname() != to.IP {
			t.Errorf("%s lists an endpoint of %s as %s, want host %s", from.Name, to.Name, field, to.IP)
		}
	}
}

func TestIPv6(t *testing.T) {
	t.Parallel()
	hosts := newNetwork(t, 2)
	for _, h := range hosts {
		h.AddIPv6()
	}
	one := hosts[0].start(t, "node1", "--bind", "[::]:7946", "--advertise", hosts[0].IP6)
	two := hosts[1].start(t, "node2", "--bind", "[::]:7946", "--advertise", hosts[1].IP6, "--join", "["+hosts[0].IP6+"]:7946")
	one.waitStatus(t, "alive", one, two)
	two.waitStatus(t, "alive", one, two)
	if got, want := one.Members()["node2"].Addr, "["+hosts[1].IP6+"]:7946"; got != want {
		t.Errorf("node2 is at %s, want %s", got, want)
	}
	one.mustSend(t, two, "over-six")
	two.mustSend(t, one, "over-six-back")
}

// A killed node restarts with the same name at a new address, and the others find it there.
func TestNewAddress(t *testing.T) {
	t.Parallel()
	agents := cluster(t, newNetwork(t, 3), "0.0.0.0:7946")
	agents[1].Kill()
	moved := agents[1].host
	moved.Move("10.77.0.22")
	two := moved.start(t, "node2", "--bind", "0.0.0.0:7946", "--retry-join", agents[0].IP+":7946")
	for _, other := range []*agent{agents[0], agents[2]} {
		testwait.For(t, fmt.Sprintf("%s finds node2 at its new address", other.Name), harness.Paced(func() bool {
			m := other.Members()["node2"]
			return m.Status == "alive" && m.Addr == moved.IP+":7946"
		}))
		other.sendWithRetry(t, two, "moved-"+other.Name)
		checkEndpoints(t, other, two)
		two.mustSend(t, other, "from-the-new-address")
	}
}

// An unplugged host and its peers list each other as failed, and a send to it fails immediately. After the host is
// plugged in again, the cluster recovers automatically.
func TestOneHostCutOff(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	agents := cluster(t, newNetwork(t, 3), "0.0.0.0:7946")
	one, two, three := agents[0], agents[1], agents[2]
	three.Unplug(true)
	one.waitStatus(t, "failed", three)
	two.waitStatus(t, "failed", three)
	three.waitStatus(t, "failed", one, two)
	one.mustSend(t, two, "without-three")
	if _, errs, code := one.Run("send", "node3", "nobody-hears"); code != 4 || !strings.Contains(errs, "NOT DELIVERED") {
		t.Errorf("send to a failed node: exit %d, %q; want 4 and NOT DELIVERED", code, errs)
	}
	three.Unplug(false)
	for _, a := range agents {
		a.waitStatus(t, "alive", agents...)
	}
	everyPair(agents, func(from, to *agent) { from.sendWithRetry(t, to, "again-from-"+from.Name) })
	if strings.Contains(three.inbox.Out(), "nobody-hears") {
		t.Error("node3 received a message that was reported as not delivered")
	}
}

// The cluster heals even if every host is isolated for so long that memberlist has forgotten the failed nodes and no
// longer contacts them.
func TestFullPartitionHeals(t *testing.T) {
	t.Parallel()
	testwait.LongOnly(t)
	agents := cluster(t, newNetwork(t, 3), "0.0.0.0:7946")
	for _, a := range agents {
		a.Isolate(true)
	}
	everyPair(agents, func(from, to *agent) { from.waitStatus(t, "failed", to) })
	// The "local" profile forgets failed nodes after 15 s, which is not observable.
	time.Sleep(20 * time.Second)
	everyPair(agents, func(from, to *agent) {
		if got := from.Members()[to.Name].Status; got == "alive" {
			t.Errorf("%s lists %s as alive across the partition", from.Name, to.Name)
		}
	})
	for _, a := range agents {
		a.Isolate(false)
	}
	everyPair(agents, func(from, to *agent) { from.waitStatus(t, "alive", to) })
	everyPair(agents, func(from, to *agent) { from.sendWithRetry(t, to, "healed-"+from.Name+"-"+to.Name) })
}
