// Package simnet is a network in memory that also runs in the simulated time of testing/synctest. A [Network]
// has hosts and faults. A [Process] on a host provides the sockets of one node (see package underlay).
//
// Streams behave like TCP. A lost segment arrives late and delays those behind it. A stream across a partition stalls
// until a retransmission gets through, or fails after 30 seconds. A host closes the streams of a dead process; a host
// without power sends nothing. A [Fault] with a rate limits a link's bandwidth: streams fill its buffer and share it
// fairly, without slow start.
//
// A host can be behind a [Network.Firewall], and change its address with [Process.Move]. A [Host] can have several
// addresses. A [Site] is a private network behind a [NAT] router, with mapped addresses, forwarded ports and an
// uplink. Two hosts can traverse their NATs with [Process.DialFrom]. [Network.Balance] is a load balancer.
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

	// partitionTimeout is how long two hosts may be unable to reach each other before their streams fail. It models
	// the combined effect of keep-alive, package sp's host watch and TCP_USER_TIMEOUT.
	partitionTimeout = 30 * time.Second
)

// Fault degrades the traffic between the ordered pairs of hosts that it selects. Concurrent faults add up.
type Fault struct {
	// Hits selects the affected traffic by the hosts' own addresses, before any NAT.
	Hits func(from, to netip.Addr) bool

	// HitsHosts, if set, is used instead of Hits, and selects hosts regardless of their addresses. Neither function may
	// call the Network.
	HitsHosts func(from, to *Host) bool

	Cut     bool          // nothing arrives
	Loss    float64       // probability that a packet or segment is lost
	Latency time.Duration // additional one-way delay
	Jitter  time.Duration // maximum additional random delay per packet

	// Rate is the bandwidth from one host to another, in bits per second, or 0 for no limit. The lowest of concurrent
	// rates applies.
	Rate int64

	// Buffer is the queueing delay of a link with a Rate while a stream saturates it.
	Buffer time.Duration
}

// Network connects hosts. All methods may be called concurrently.
type Network struct {
	seed uint64

	mu        sync.Mutex
	hosts     map[location]*Host
	routers   map[netip.Addr]*Site // the last site to have each public address; see routerOfLocked
	balancers map[netip.AddrPort]*balancer
	opening   []*dial // DialFrom dials that are waiting for an answer
	ports     rand.PCG
	paths     map[pair]*path
	faults    []*Fault
	streams   []*stream // the dialing ends of open streams
	counts    Counts
}

type Counts struct {
	Packets, PacketsLost   int // datagrams
	Segments, Repeated     int // stream segments, including those that a partition stopped
	Bytes                  int // in datagrams and segments, without headers
	Dials, Refused, Resets int
	GivenUp                int // streams that timed out in a partition
}

// A path is one direction between two hosts.
type path struct {
	fault       Fault     // the sum of the faults
	broken      time.Time // when the current partition started, in either direction; zero if there is none
	packets     rand.PCG
	segments    rand.PCG
	own         bottleneck // enforces Fault.Rate on this path alone
	*bottleneck            // the slowest of own and the sites' uplinks; only this one is loaded
}

func New(seed uint64) *Network {
	return &Network{
		seed:      seed,
		hosts:     make(map[location]*Host),
		routers:   make(map[netip.Addr]*Site),
		balancers: make(map[netip.AddrPort]*balancer),
		ports:     *rand.NewPCG(seed, 0),
		paths:     make(map[pair]*path),
	}
}

func (n *Network) Counts() Counts {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.counts
}

// Add applies a fault until end is called.
func (n *Network) Add(f Fault) (end func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.countAcksLocked()
	p := &f
	n.faults = append(n.faults, p)
	n.recomputeLocked()
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		if i := slices.Index(n.faults, p); i >= 0 {
			n.faults = slices.Delete(n.faults, i, i+1)
			n.recomputeLocked()
		}
	}
}

// countAcksLocked counts the acknowledgements that have arrived. Call it before a partition starts, or the partition
// would delay them.
func (n *Network) countAcksLocked() {
	for _, s := range n.streams {
		s.countAcksLocked(time.Now())
		s.peer.countAcksLocked(time.Now())
	}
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
		e.deliverPartLocked(part)
	}
	s.failLocked(errReset)
	s.peer.failLocked(errReset)
	n.counts.Resets++
	return true
}

func (n *Network) pathLocked(key pair) *path {
	p := n.paths[key]
	if p == nil {
		p = &path{packets: n.randomSourceLocked("packets", key), segments: n.randomSourceLocked("segments", key)}
		n.paths[key] = p
		n.refreshLocked(key, p, time.Now())
	}
	return p
}

func (n *Network) randomSourceLocked(what string, key pair) rand.PCG {
	var buf [96]byte
	h := fnv.New64a()
	h.Write(key.to.ip.AppendTo(append(key.from.ip.AppendTo(append(buf[:0], what...)), ' ')))
	return *rand.NewPCG(n.seed, h.Sum64())
}

// recomputeLocked updates all paths after a change of faults or topology. The caller holds mu.
func (n *Network) recomputeLocked() {
	now := time.Now()
	for key, p := range n.paths {
		n.refreshLocked(key, p, now)
	}
	for _, p := range n.paths {
		n.fillLocked(p.bottleneck) // its rate may have changed
	}
	for _, s := range n.streams {
		n.offerLocked(s) // its bottleneck may have changed
		n.offerLocked(s.peer)
	}
	time.AfterFunc(partitionTimeout, func() { n.failPartitionedStreams(now) })
}

func (n *Network) refreshLocked(key pair, p *path, now time.Time) {
	p.fault = n.sumLocked(key)
	p.own.limit(p.fault)
	switch left, entered := key.uplinks(); {
	case p.fault.Rate > 0 && left != nil && left.up.rate == p.fault.Rate:
		p.bottleneck = &left.up
	case p.fault.Rate > 0 && entered != nil && entered.down.rate == p.fault.Rate:
		p.bottleneck = &entered.down
	default:
		p.bottleneck = &p.own
	}
	if !p.fault.Cut && !n.sumLocked(key.reverse()).Cut {
		p.broken = time.Time{}
	} else if p.broken.IsZero() {
		p.broken = now
	}
}

func (n *Network) sumLocked(key pair) Fault {
	s := Fault{Cut: !n.passableLocked(key)}
	for _, f := range n.faults {
		if n.hitsLocked(f, key) {
			s.add(f)
		}
	}
	left, entered := key.uplinks()
	if left != nil {
		s.add(&left.uplink)
	}
	if entered != nil {
		s.add(&entered.uplink)
	}
	return s
}

func (n *Network) hitsLocked(f *Fault, key pair) bool {
	if f.HitsHosts != nil {
		return f.HitsHosts(n.hostLocked(key.from.location), n.hostLocked(key.to.location))
	}
	return f.Hits(key.from.ip, key.to.ip)
}

func (f *Fault) add(other *Fault) {
	f.Cut = f.Cut || other.Cut
	f.Loss = 1 - (1-f.Loss)*(1-other.Loss)
	f.Latency += other.Latency
	f.Jitter += other.Jitter
	if other.Rate > 0 && (f.Rate == 0 || other.Rate < f.Rate) {
		f.Rate, f.Buffer = other.Rate, other.Buffer
	}
}

func (n *Network) failPartitionedStreams(since time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range slices.Clone(n.streams) {
		if s.path.broken.Equal(since) {
			n.counts.GivenUp++
			s.failLocked(errTimedOut)
			s.peer.failLocked(errTimedOut)
		}
	}
}

func (p *path) delay(source *rand.PCG) (d time.Duration, lost bool) {
	rnd := rand.New(source)
	d = latency + p.fault.Latency + p.backlog() + time.Duration(rnd.Float64()*float64(jitter+p.fault.Jitter))
	return d, rnd.Float64() < p.fault.Loss
}

func tcpAddr(a netip.AddrPort) *net.TCPAddr { return net.TCPAddrFromAddrPort(a) }
