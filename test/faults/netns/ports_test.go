//go:build integration && linux

package netns

import (
	"fmt"
	"testing"
)

// A container is a host behind NAT that publishes some ports, as "docker run -p" does.
func TestContainer(t *testing.T) {
	t.Parallel()
	fixedPorts := []string{"--rep-port", "7947", "--pull-port", "7948"}
	for _, c := range []struct {
		name     string
		tcp, udp []int
		offset   int // added to the published port numbers
		flags    []string
	}{
		{name: "gossip port", tcp: []int{7946}, udp: []int{7946}},
		{name: "TCP only under another number", tcp: []int{7946}, offset: 10000},
		{name: "all ports", tcp: []int{7946, 7947, 7948}, udp: []int{7946}, flags: fixedPorts},
		{name: "all ports under other numbers", tcp: []int{7946, 7947, 7948}, udp: []int{7946}, offset: 10000, flags: fixedPorts},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			w := newInternet(t, 4)
			container, engine := w.behindNAT("edge")
			for _, port := range c.tcp {
				engine.publish("tcp", port+c.offset, container, port)
			}
			for _, port := range c.udp {
				engine.publish("udp", port+c.offset, container, port)
			}
			hub, _ := w.hubs()
			flags := []string{"--join", seed, "--advertise", fmt.Sprint(publicIP, ":", 7946+c.offset)}
			edge := container.start(append(flags, c.flags...)...)
			bothWays(edge, hub)
			edge.wantMember()
		})
	}
}

// A firewall allows only TCP to and from the gossip port.
func TestOnePort(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	server := w.open("edge", openIP)
	w.router.iptables("-A FORWARD -p tcp -m multiport --ports 7946 -j ACCEPT")
	w.router.iptables("-A FORWARD -i to-edge -j DROP")
	w.router.iptables("-A FORWARD -o to-edge -j DROP")
	hub, _ := w.hubs()
	edge := server.start("--join", seed)
	bothWays(edge, hub)
	edge.wantMember()
}
