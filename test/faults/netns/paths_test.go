//go:build integration && linux

package netns

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestNoUDP(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	server := w.open("edge", openIP)
	w.router.iptables("-A FORWARD -p udp -j DROP")
	hub, hub2 := w.hubs()
	edge := server.start("--join", seed)
	bothWays(edge, hub)

	hub.Parley("broadcast", "best effort").End(0)
	edge.inbox.Await("best effort")
	server.machine("alice").Parley("send", "--join", seed, "--identity", "alice", "hub2", "from a laptop").End(0)
	hub2.inbox.Await("from a laptop")
	edge.wantMember()
}

// A NAT with published ports forgets a flow after 30 s of silence, and then drops its packets.
func TestNATForgetsIdleFlows(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 4)
	container, nat := w.behindNAT("edge")
	nat.publish("udp", 7946, container, 7946)
	for _, port := range []int{7946, 7947, 7948} {
		nat.publish("tcp", port, container, port)
	}
	for _, setting := range []string{"tcp_timeout_established=30", "udp_timeout_stream=30", "tcp_loose=0"} {
		nat.run("sysctl -qw net.netfilter.nf_conntrack_%s", setting)
	}
	hub, _ := w.hubs()
	edge := container.start("--join", seed, "--advertise", publicIP, "--rep-port", "7947", "--pull-port", "7948")
	meet(hub, edge)
	for _, silence := range []time.Duration{0, 40 * time.Second, 80 * time.Second} {
		time.Sleep(silence)
		edge.mustEcho("hub", "hello")
		hub.mustEcho("edge", "hello")
		edge.mustPush(hub, fmt.Sprint("after-", silence))
	}
}

// A tunnel carries 1,280 bytes and drops fragments. TCP adapts to that, and UDP does not.
func TestSmallMTU(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	server := w.open("edge", openIP)
	server.run("ip link set to-net mtu 1280")
	w.router.run("ip link set to-edge mtu 1280")
	server.iptables("-t mangle -A PREROUTING -f -j DROP")
	w.router.iptables("-t mangle -A PREROUTING -f -j DROP")
	hub, _ := w.hubs()
	edge := server.start("--join", seed)
	bothWays(edge, hub)

	for _, size := range []int{100, 400, 600, 700, 800, 900, 1000} {
		label := fmt.Sprintf("size-%d-", size)
		hub.Parley("broadcast", label+strings.Repeat("x", size)).End(0)
		edge.inbox.Await(label)
	}
}

// Two sites of two nodes are partitioned. Each keeps working, and the outbox delivers after the partition heals.
func TestSitesAreCut(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 5)
	site, first, second := w.open("site", "10.77.9.2"), w.station("edge"), w.station("edge2")
	first.wire("10.78.1.2", site)
	second.wire("10.78.2.2", site)
	w.router.run("ip route add 10.78.0.0/16 via %s", site.IP)
	hub, hub2 := w.hubs()
	edge, edge2 := first.start("--join", seed), second.start("--join", seed)
	meet(hub, hub2, edge, edge2)
	hub.mustEcho("edge", "before")

	site.iptables("-A FORWARD -i to-net -j DROP")
	site.iptables("-A FORWARD -o to-net -j DROP")
	hub.WaitStatus("failed", "edge", "edge2")
	edge.WaitStatus("failed", "hub", "hub2")
	hub.Parley("send", "--outbox", "edge", "stored").End(0)
	edge.mustEcho("edge2", "within the site")

	site.iptables("-F FORWARD")
	hub.awaitAnswer(edge)
	edge.inbox.Await("stored")
	meet(hub, hub2, edge, edge2)
	edge.wantMember()
}
