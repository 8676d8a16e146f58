package rig

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// namespace is a network namespace. It lasts as long as a process that sleeps in it, so a run leaves none behind.
type namespace struct {
	rig     *Rig
	pid     int
	sleeper *Process
}

func newNamespace(r *Rig) namespace {
	sleeper := r.Command("sleep", "infinity")
	sleeper.SysProcAttr.Cloneflags = syscall.CLONE_NEWNET
	p := r.Start(sleeper)
	return namespace{r, p.PID(), p}
}

// Enter returns the wrapper that runs a command in the namespace.
func (n namespace) Enter() Wrapper {
	return Wrapper{"nsenter", "--net", "--target", strconv.Itoa(n.pid)}
}

// Do calls f on a thread that is in the namespace. Sockets that f opens on its own goroutine stay there.
func (n namespace) Do(f func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	home, there := Must(os.Open("/proc/thread-self/ns/net")), Must(os.Open(fmt.Sprintf("/proc/%d/ns/net", n.pid)))
	defer home.Close()
	defer there.Close()
	Check(unix.Setns(int(there.Fd()), unix.CLONE_NEWNET))
	defer func() { Check(unix.Setns(int(home.Fd()), unix.CLONE_NEWNET)) }()
	f()
}

// ip runs that command of iproute2 in the namespace.
func (n namespace) ip(format string, args ...any) {
	Run(n.Enter().Wrap(n.rig.Command("ip", strings.Fields(fmt.Sprintf(format, args...))...)))
}

// Network is a bridge between hosts. It has no link to the machine's own network.
type Network struct {
	namespace
	hosts int
}

// NewNetwork returns a network without hosts. It needs root.
func (r *Rig) NewNetwork() *Network {
	n := &Network{namespace: newNamespace(r)}
	n.ip("link add name lan up type bridge mcast_snooping 0")
	return n
}

// Host is a namespace with one address in a Network.
type Host struct {
	namespace
	Addr string
	port string // the interface of the bridge that leads to the host
}

// AddHost connects a new host to the network.
func (n *Network) AddHost() Host {
	n.hosts++
	h := Host{namespace: newNamespace(n.rig), Addr: fmt.Sprintf("10.0.0.%d", n.hosts), port: fmt.Sprint("port", n.hosts)}
	n.ip("link add name %s master lan up type veth peer name eth0 netns %d", h.port, h.pid)
	h.ip("address add %s/24 dev eth0", h.Addr)
	h.ip("link set eth0 up")
	h.ip("link set lo up")
	return h
}

// LimitRate limits the traffic to a host to mbit Mbit/s, including Ethernet headers. The bridge drops packets that would
// wait for over 50 ms. It needs tc.
func (n *Network) LimitRate(h Host, mbit int) {
	const twoFrames = 2 * 1514
	burst := max(mbit*1e6/8/100, twoFrames) // 10 ms of traffic, so that a late timer costs no capacity
	args := fmt.Sprintf("qdisc add dev %s root tbf rate %dmbit burst %d latency 50ms", h.port, mbit, burst)
	Run(n.Enter().Wrap(n.rig.Command("tc", strings.Fields(args)...)))
}

// Traffic is [Process.HostTraffic] for a host whose processes come and go.
func (h Host) Traffic() int64 { return h.sleeper.HostTraffic() }

// Connections returns the number of the host's established TCP connections, including both ends of local ones.
func (h Host) Connections() int64 { return h.sleeper.readNetCounters("net/snmp", "Tcp:", "CurrEstab") }

// HostTraffic returns the bytes of IPv4 that the host of a process has sent to and received from other hosts.
func (p *Process) HostTraffic() int64 {
	return p.readNetCounters("net/netstat", "IpExt:", "InOctets", "OutOctets") - 2*p.loopbackBytes()
}

// readNetCounters returns the sum of some counters in one section of a file such as /proc/net/snmp.
func (p *Process) readNetCounters(file, section string, counters ...string) (sum int64) {
	var table [][]string // a line of names, and one of their values
	for line := range strings.Lines(string(Must(os.ReadFile(p.procFile(file))))) {
		if strings.HasPrefix(line, section) {
			table = append(table, strings.Fields(line))
		}
	}
	names, values := table[0], table[1]
	for _, name := range counters {
		sum += Must(strconv.ParseInt(values[slices.Index(names, name)], 10, 64))
	}
	return sum
}

// loopbackBytes returns the bytes that the host has sent to itself. The kernel counts them as sent and as received.
func (p *Process) loopbackBytes() (n int64) {
	_, counters, _ := strings.Cut(string(Must(os.ReadFile(p.procFile("net/dev")))), " lo:")
	Must(fmt.Sscan(counters, &n))
	return n
}
