// Package simnet is a network in memory that also runs in the simulated time of testing/synctest. A [Network]
// has hosts and faults. A [Process] on a host provides the sockets of one node (see package underlay).
//
// Streams behave like TCP. A lost segment arrives late and delays those behind it. A stream across a partition
// is silent until a retransmission gets through, or fails after half a minute. A host closes the streams of a
// dead process; a host without power sends nothing. A [Fault] with a rate makes a link thin: streams fill its
// buffer and share it fairly, without a slow start.
//
// A host can stand behind a [Network.Firewall], and take another address by [Process.Move].
//
// All randomness comes from the seed. The fate of the n-th packet or segment between two hosts does not depend
// on other traffic. Goroutine scheduling still varies, so two runs with one seed are similar but not identical.
package simnet

import (
	"hash/fnv"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	latency = 500 * time.Microsecond // one way, without faults
	jitter  = 200 * time.Microsecond

	// giveUp is how long two hosts may not reach each other before their streams end:
	// that is what keep-alive, and package sp's watch and TCP_USER_TIMEOUT, come to.
	giveUp = 30 * time.Second
)

// Fault degrades the traffic between the ordered pairs of hosts that Hits selects. Concurrent faults add up.
type Fault struct {
	Hits func(from, to netip.Addr) bool

	Cut     bool          // nothing arrives
	Loss    float64       // of packets and segments
	Latency time.Duration // more, one way
	Jitter  time.Duration // up to so much more for each packet

	// Rate is the bits per second from one host to another; 0: no limit. The lowest of concurrent rates counts.
	Rate int64

	// Buffer is how long bytes wait in front of a link with a Rate, while a stream fills it.
	Buffer time.Duration
}

// Network connects hosts. All methods may be called concurrently.
type Network struct {
	seed uint64

	mu      sync.Mutex
	hosts   map[netip.Addr]*host
	paths   map[pair]*path
	faults  []*Fault
	streams []*stream // the ends that dialed, of those that are not over
	counts  Counts
}

// Counts holds the traffic counters of a Network.
type Counts struct {
	Packets, PacketsLost   int // datagrams
	Segments, Repeated     int // of streams; with those that a cut stopped
	Bytes                  int // in datagrams and segments, without headers
	Dials, Refused, Resets int
	GivenUp                int // streams between hosts that could not reach each other
}

type pair struct{ from, to netip.Addr }

// path is one way from a host to another.
type path struct {
	now      Fault     // the sum of the faults
	broken   time.Time // since when one of the hosts does not hear the other; zero: both do
	packets  rand.PCG
	segments rand.PCG
	bottleneck
}

// New returns a network without hosts.
func New(seed uint64) *Network {
	return &Network{seed: seed, hosts: make(map[netip.Addr]*host), paths: make(map[pair]*path)}
}

// Counts returns the counters.
func (n *Network) Counts() Counts {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.counts
}

// Add applies a fault until end is called.
func (n *Network) Add(f Fault) (end func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range n.streams { // a cut must not hold back the acknowledgements that have arrived before it
		s.countAcks(time.Now())
		s.peer.countAcks(time.Now())
	}
	p := &f
	n.faults = append(n.faults, p)
	n.recompute()
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		if i := slices.Index(n.faults, p); i >= 0 {
			n.faults = slices.Delete(n.faults, i, i+1)
			n.recompute()
		}
	}
}

// Power switches a host on or off. A host that is off sends nothing, not even resets. The caller kills its
// processes.
func (n *Network) Power(ip netip.Addr, on bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.host(ip).off = !on
	n.recompute()
}

// Reset breaks a random stream at both ends, after delivering part of the data in flight. It reports whether
// there was a stream.
func (n *Network) Reset(rnd *rand.Rand) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	chosen := rnd.IntN(max(1, len(n.streams)))
	part := rnd.Float64()
	if len(n.streams) == 0 {
		return false
	}
	s := n.streams[chosen]
	for _, e := range []*stream{s, s.peer} {
		e.deliverPart(part)
	}
	s.fail(errReset)
	s.peer.fail(errReset)
	n.counts.Resets++
	return true
}

// path is made when it is first used.
func (n *Network) path(from, to netip.Addr) *path {
	key := pair{from, to}
	p := n.paths[key]
	if p == nil {
		p = &path{packets: n.chance("packets", key), segments: n.chance("segments", key)}
		n.paths[key] = p
		n.refresh(key, p, time.Now())
	}
	return p
}

func (n *Network) chance(what string, key pair) rand.PCG {
	var buf [96]byte
	h := fnv.New64a()
	h.Write(key.to.AppendTo(append(key.from.AppendTo(append(buf[:0], what...)), ' ')))
	return *rand.NewPCG(n.seed, h.Sum64())
}

// recompute has all paths know of a change. The caller holds mu.
func (n *Network) recompute() {
	now := time.Now()
	for key, p := range n.paths {
		n.refresh(key, p, now)
	}
	for _, p := range n.paths {
		n.fill(p) // its rate may have changed
	}
	time.AfterFunc(giveUp, func() { n.giveUp(now) })
}

func (n *Network) refresh(key pair, p *path, now time.Time) {
	p.now = n.sum(key)
	if !p.now.Cut && !n.sum(pair{key.to, key.from}).Cut {
		p.broken = time.Time{}
	} else if p.broken.IsZero() {
		p.broken = now
	}
}

func (n *Network) sum(key pair) Fault {
	var s Fault
	for _, f := range n.faults {
		if !f.Hits(key.from, key.to) {
			continue
		}
		s.Cut = s.Cut || f.Cut
		s.Loss = 1 - (1-s.Loss)*(1-f.Loss)
		s.Latency += f.Latency
		s.Jitter += f.Jitter
		if f.Rate > 0 && (s.Rate == 0 || f.Rate < s.Rate) {
			s.Rate, s.Buffer = f.Rate, f.Buffer
		}
	}
	s.Cut = s.Cut || n.host(key.from).silent() || n.host(key.to).silent()
	return s
}

// giveUp ends the streams between two hosts that have not heard each other since then.
func (n *Network) giveUp(since time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range slices.Clone(n.streams) {
		if n.path(s.local.Addr(), s.remote.Addr()).broken.Equal(since) {
			n.counts.GivenUp++
			s.fail(errTimedOut)
			s.peer.fail(errTimedOut)
		}
	}
}

// delay draws how long a packet takes and whether it is lost.
func (p *path) delay(source *rand.PCG) (d time.Duration, lost bool) {
	rnd := rand.New(source)
	d = latency + p.now.Latency + p.backlog() + time.Duration(rnd.Float64()*float64(jitter+p.now.Jitter))
	return d, rnd.Float64() < p.now.Loss
}

func tcpAddr(a netip.AddrPort) *net.TCPAddr { return net.TCPAddrFromAddrPort(a) }
