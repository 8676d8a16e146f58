package rig

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
)

// Internet is a router that gives each host a separate subnet, so that no two hosts are at the same site. It uses the
// address ranges for benchmarks and for carrier-grade NAT, and has no link to the machine's own network.
type Internet struct {
	namespace
	hosts, blocks int
}

// NewInternet returns a router without hosts. It needs root.
func (r *Rig) NewInternet() *Internet {
	n := &Internet{namespace: newNamespace(r)}
	n.Do(func() { Check(os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)) })
	return n
}

// AddHost connects a new host to the router.
func (n *Internet) AddHost() Host {
	n.hosts++
	subnet := fmt.Sprintf("198.%d.%d.", 18+n.hosts>>8, n.hosts&0xff)
	gateway := subnet + "1"
	h := Host{namespace: newNamespace(n.rig), Addr: subnet + "2"}
	n.batch("ip",
		fmt.Sprintf("link add name port%d up type veth peer name eth0 netns %d", n.hosts, h.pid),
		fmt.Sprintf("address add %s/30 dev port%d", gateway, n.hosts))
	h.batch("ip",
		"link set lo up",
		"link set eth0 addrgenmode none",
		fmt.Sprintf("address add %s/30 dev eth0", h.Addr),
		"link set eth0 up",
		"route add default via "+gateway)
	return h
}

// AddFirewalledHost is AddHost for a host that drops all inbound connections. It needs nft.
func (n *Internet) AddFirewalledHost() Host {
	h := n.AddHost()
	h.batch("nft", "table ip firewall { chain input { type filter hook input priority 0; iifname eth0 ct state new,invalid drop; }; }")
	return h
}

// AddBlock gives a host 65,536 further addresses, to which its programs can bind.
func (n *Internet) AddBlock(h Host) netip.Prefix {
	block := netip.PrefixFrom(netip.AddrFrom4([4]byte{100, byte(64 + n.blocks), 0, 0}), 16)
	n.blocks++
	n.ip("route add %s via %s", block, h.Addr)
	h.ip("route add local %s dev lo", block)
	return block
}

// batch runs several commands of ip or nft in the namespace, with one process.
func (n namespace) batch(program string, commands ...string) {
	flag := map[string]string{"ip": "-batch", "nft": "--file"}[program]
	cmd := n.Enter().Wrap(n.rig.Command(program, flag, "-"))
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	Run(cmd)
}
