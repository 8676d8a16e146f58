package main

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// namespace is a network namespace. It lasts as long as a process that sleeps in it, so a run leaves none behind.
type namespace struct {
	rig *rig.Rig
	pid int
}

func newNamespace(r *rig.Rig) namespace {
	sleeper := r.Command("sleep", "infinity")
	sleeper.SysProcAttr.Cloneflags = syscall.CLONE_NEWNET
	return namespace{r, r.Start(sleeper).PID()}
}

func (n namespace) enter() rig.Wrapper {
	return rig.Wrapper{"nsenter", "--net", "--target", strconv.Itoa(n.pid)}
}

// ip runs that command of iproute2 in the namespace.
func (n namespace) ip(format string, args ...any) {
	rig.Run(n.enter().Wrap(n.rig.Command("ip", strings.Fields(fmt.Sprintf(format, args...))...)))
}

// network is a bridge between hosts. It has no link to the machine's own network.
type network struct {
	namespace
	hosts int
}

func newNetwork(r *rig.Rig) *network {
	n := &network{namespace: newNamespace(r)}
	n.ip("link add name lan up type bridge mcast_snooping 0")
	return n
}

// host is a namespace with one address in a network.
type host struct {
	namespace
	addr string
}

func (n *network) addHost() host {
	n.hosts++
	h := host{newNamespace(n.rig), fmt.Sprintf("10.0.0.%d", n.hosts)}
	n.ip("link add name port%d master lan up type veth peer name eth0 netns %d", n.hosts, h.pid)
	h.ip("address add %s/24 dev eth0", h.addr)
	h.ip("link set eth0 up")
	h.ip("link set lo up")
	return h
}

// hostTraffic returns the bytes of IPv4 that the host of a process has sent and received.
func hostTraffic(p *rig.Process) (sum int64) {
	var table [][]string // a line of names, and one of their values
	for line := range strings.Lines(string(rig.Must(os.ReadFile(fmt.Sprintf("/proc/%d/net/netstat", p.PID()))))) {
		if strings.HasPrefix(line, "IpExt:") {
			table = append(table, strings.Fields(line))
		}
	}
	names, values := table[0], table[1]
	for _, name := range []string{"InOctets", "OutOctets"} {
		sum += rig.Must(strconv.ParseInt(values[slices.Index(names, name)], 10, 64))
	}
	return sum
}
