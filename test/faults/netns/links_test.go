//go:build integration && linux

package netns

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// drop silently discards the TCP packets that h sends to other, or only the SYNs if syn is set. Gossip continues over
// UDP.
func (h *host) drop(t *testing.T, other *host, syn bool) {
	t.Helper()
	rule := []string{"-A", "OUTPUT", "-d", other.IP, "-p", "tcp"}
	if syn {
		rule = append(rule, "--syn")
	}
	h.iptables(t, append(rule, "-j", "DROP")...)
}

// heal removes the rules that drop added.
func (h *host) heal(t *testing.T) {
	t.Helper()
	h.iptables(t, "-F", "OUTPUT")
}

// stallAfter lets the host receive about size more bytes of TCP, and drops the rest until resume is called.
func (h *host) stallAfter(t *testing.T, size int) (resume func()) {
	t.Helper()
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skipf("no nft here: %v", err)
	}
	h.shell(t, fmt.Sprintf(`nft 'add table inet stall; add chain inet stall in { type filter hook input priority -10; }
		add rule inet stall in meta l4proto tcp quota over %d bytes drop'`, size))
	return func() { h.shell(t, "nft delete table inet stall") }
}

func (h *host) iptables(t *testing.T, args ...string) {
	t.Helper()
	if _, err := exec.LookPath("iptables"); err != nil {
		t.Skipf("no iptables here: %v", err)
	}
	if out, err := h.Command("iptables", append([]string{"-w"}, args...)...).CombinedOutput(); err != nil {
		if strings.Contains(string(out), "multiport") || strings.Contains(string(out), "No such file") {
			t.Skipf("iptables cannot do that here: %s", bytes.TrimSpace(out))
		}
		t.Fatalf("iptables %s: %v: %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
}

// ping reports whether a ping succeeds, and through which node it was relayed.
func (a *agent) ping(t *testing.T, to *agent) (via string, ok bool) {
	t.Helper()
	out, _, code := a.Run("ping", to.Name, "-c", "1", "--timeout", "30s", "--json")
	if code != 0 {
		return "", false
	}
	var pong struct{ Via string }
	if err := json.Unmarshal([]byte(out), &pong); err != nil {
		t.Fatalf("%v in %s", err, out)
	}
	return pong.Via, true
}

// When a firewall blocks connections in one direction, a third node relays messages until the block is removed.
func TestOneWayFirewall(t *testing.T) {
	t.Parallel()
	agents := cluster(t, newNetwork(t, 3), "0.0.0.0:7946")
	one, two := agents[0], agents[1]
	one.drop(t, two.host, true)
	one.mustSend(t, two, "past-the-firewall")
	if via, ok := one.ping(t, two); !ok || via != "node3" {
		t.Errorf("ping: ok %v, via %q; want success via node3", ok, via)
	}
	if via, ok := two.ping(t, one); !ok || via != "" {
		t.Errorf("reverse ping: ok %v, via %q; want a direct success", ok, via)
	}
	one.heal(t)
	testwait.For(t, "node1 reaches node2 directly", harness.Paced(func() bool {
		via, ok := one.ping(t, two)
		return ok && via == ""
	}))
	one.mustSend(t, two, "directly")
}

// A firewall blocks only IPv4 and there is no third node, so messages use IPv6.
func TestIPv6BypassesIPv4Firewall(t *testing.T) {
	t.Parallel()
	hosts := newNetwork(t, 2)
	for _, h := range hosts {
		h.AddIPv6()
	}
	agents := cluster(t, hosts, "0.0.0.0:7946")
	one, two := agents[0], agents[1]
	one.drop(t, two.host, false)
	one.mustSend(t, two, "over-six")
}

// TCP between two connected nodes is blocked while gossip still works. The nodes detect the dead connections, relay
// through the third node, and reconnect directly after the partition heals.
func TestBlockedLinkIsRelayedUntilHealed(t *testing.T) {
	t.Parallel()
	testwait.LongOnly(t)
	agents := cluster(t, newNetwork(t, 3), "0.0.0.0:7946")
	one, two := agents[0], agents[1]
	one.mustSend(t, two, "before")
	two.mustSend(t, one, "before-too")
	one.drop(t, two.host, false)
	two.drop(t, one.host, false)
	began := time.Now()
	if _, errs, code := one.Run("send", "node2", "around", "--timeout", "90s"); code != 0 {
		t.Errorf("exit %d: %s", code, errs)
	}
	t.Logf("the first message got through %v after the cut", time.Since(began).Round(time.Millisecond))
	if _, errs, code := two.Run("send", "node1", "around-too", "--timeout", "90s"); code != 0 {
		t.Errorf("exit %d: %s", code, errs)
	}
	for _, a := range agents {
		a.waitStatus(t, "alive", agents...) // gossip does not notice the block
	}
	one.heal(t)
	two.heal(t)
	healed := time.Now()
	for _, pair := range [][2]*agent{{one, two}, {two, one}} {
		testwait.For(t, fmt.Sprintf("%s reaches %s directly", pair[0].Name, pair[1].Name), harness.Paced(func() bool {
			via, ok := pair[0].ping(t, pair[1])
			return ok && via == ""
		}))
		t.Logf("%s reaches %s directly %v after the cut", pair[0].Name, pair[1].Name, time.Since(healed).Round(time.Millisecond))
	}
}

// With no third node, a message sent during a partition arrives after it heals.
func TestLinkHeals(t *testing.T) {
	t.Parallel()
	testwait.LongOnly(t)
	agents := cluster(t, newNetwork(t, 2), "0.0.0.0:7946")
	one, two := agents[0], agents[1]
	one.mustSend(t, two, "before")
	one.drop(t, two.host, false)
	two.drop(t, one.host, false)
	sent := make(chan int, 1)
	go func() {
		_, _, code := one.Run("send", "node2", "queued", "--timeout", "90s")
		sent <- code
	}()
	time.Sleep(10 * time.Second) // longer than the heartbeat timeout and several redials
	select {
	case code := <-sent:
		t.Fatalf("send exited with %d during the partition, want it to wait", code)
	default:
	}
	one.heal(t)
	two.heal(t)
	healed := time.Now()
	if code := <-sent; code != 0 {
		t.Fatalf("send: exit %d", code)
	}
	t.Logf("answered %v after the cut", time.Since(healed).Round(time.Millisecond))
	two.inbox.Await("queued")
	if n := strings.Count(two.inbox.Out(), "queued"); n != 1 {
		t.Errorf("the message arrived %d times, want 1", n)
	}
}
