// Package dial connects to other nodes directly, by a leaf's callback, by hole punching or through a relay, and
// serves as a relay for others. Package cluster provides its [Dialer] with the member list and the transport. A
// connection's route is chosen before the first byte and never changes. The routes are, in order of preference:
//   - To a member: a verified address (addresses.go, direct.go), and then a relay through another member (relay.go).
//   - To a leaf: its address on the local network; a callback (callback.go) or, between leaves, hole punching
//     (holepunch.go); and then a relay through a home (leaf.go).
//
// Each route gets a head start, after which the next is tried in parallel. relay_serve.go implements relaying for
// both homes and other members.
package dial

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/net/dialrace"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Cluster is the Dialer's interface to its node. No method is called while the Dialer holds a lock.
type Cluster interface {
	Self() *roster.Record
	Record(key string) *roster.Record   // nil if unknown
	Current(name string) *roster.Record // nil if unknown
	Gossipers() []*roster.Record        // the listed members that are not leaves

	// Homes returns the homes to which this node has a control connection and that can reach leaf.
	Homes(leaf *roster.Record) []Home

	// SendToLeaf sends a user message through all homes of leaf. It reports false if the leaf is gone.
	SendToLeaf(leaf *roster.Record, msg []byte) bool

	// Now returns the timestamp for a connect request that the named member will verify. AgeOf returns the age of
	// such a timestamp.
	Now(member string) time.Time
	AgeOf(t time.Time) time.Duration

	VerifySeal(name string, seal []byte, purpose string, message ...[]byte) error
	MayBeHome(r *roster.Record) bool

	// CheckRelay returns an error if certificates or the policy forbid this node to relay the request.
	CheckRelay(request wire.ConnectRequest, to *roster.Record) error

	// Guard runs check after every change to this node's identity, and calls end if check fails. Calling release stops
	// the checks.
	Guard(end func(), check func() error) (release func())

	// CloseConns closes the connections in Dialer.Conns whose route matches chosen. It does not block.
	CloseConns(chosen func(conns.Route) bool)

	// Port returns the handler for one of this node's ports, or nil if the port is not shared. The handler closes the
	// connection.
	Port(number uint16) func(context.Context, net.Conn)
}

type Home struct {
	Name      string
	RoundTrip time.Duration
	Late      bool
}

type Config struct {
	Cluster    Cluster
	Transport  *mlnet.Transport
	Log        *ratelog.Log
	Rate       int  // limit on relayed bytes per second for one caller; 0 means no limit
	LeafDirect bool // leaves may connect to each other without going through a home
}

// A Dialer opens connections to other nodes, and accepts and relays theirs. It is safe for concurrent use. Its
// goroutines stop when the transport closes.
type Dialer struct {
	Config
	Conns    conns.Open     // open connections of mailboxes and sockets
	Expected conns.Expected // pending callbacks and dial-backs
	Counts   Counts

	relayOff     atomic.Bool
	limiter      pace.Limiter
	idlers       sync.Map                     // set of *func(via string)
	queues       await.KeyedSemaphore[string] // rate-limits connect requests, keyed by the node that receives them
	requestsSeen requestsSeen
	callBacks    chan struct{} // semaphore for the callbacks being dialed
	relaySlots   relaySlots
	pushes       underlay.PushSplices // the relayed connections that carry pushes

	mu      sync.Mutex         // taken after all locks of the node
	paths   map[string]*path   // by instance key
	movedAt time.Time          // when the address of this node or its router last changed
	met     map[string][]metAt // addresses at which each name was reached, most recent first

	windows map[netip.AddrPort]*window // congestion windows of the addresses being dialed; guarded by mu
}

type Counts struct {
	Direct, CalledBack, Punched, Relayed atomic.Uint64 // outgoing connections, by route
	PunchesFailed, Searches              atomic.Uint64

	CallBacks, CallsRejected  atomic.Uint64 // callbacks made as a leaf; connect requests rejected as a leaf or relay
	Copied, CopiesRefused     atomic.Uint64 // connections to members that this node relayed, and refused to relay
	Malformed, StreamsRefused atomic.Uint64
}

// New returns a Dialer. Config.Transport may be set later, but before the first connection.
func New(cfg Config) *Dialer {
	return &Dialer{
		Config:     cfg,
		callBacks:  make(chan struct{}, maxCallBacks),
		relaySlots: relaySlots{byName: make(map[string]*callerUsage)},
		paths:      make(map[string]*path),
		windows:    make(map[netip.AddrPort]*window),
		met:        make(map[string][]metAt),
	}
}

func (d *Dialer) SetRelay(on bool) { d.relayOff.Store(!on) }

func (d *Dialer) RelayCounts() (relayed, refused uint64) {
	return d.Counts.Copied.Load(), d.Counts.CopiesRefused.Load()
}

func (d *Dialer) RelayLoad() (copying, limit int) { return d.relaySlots.count(), MaxRelayed }

// Gossip is the port number that denotes the gossip port itself.
const Gossip = 0

type Request struct {
	To   *roster.Record
	Port uint16

	// Mailbox means that Port is the mailbox port. That port is always shared, so a direct dial need not wait for
	// confirmation. The dial also bypasses the queue of connect requests, since a mailbox opens few connections.
	Mailbox bool

	underlay.DialOptions

	use use
	// isCallBack means that the dial answers a peer's connect request. It has lower priority than this node's own
	// dials, because the peer can fall back to a relay.
	isCallBack  bool
	queue       string        // key in Dialer.queues
	connectTime time.Duration // timeout for reaching a relay
}

type use int

const (
	forUser      use = iota
	forProbe         // a liveness probe, which dials even a recently failed address
	forPreamble      // a callback, or a request to a home
	forHolePunch     // like forPreamble, but from a source port that is reused for hole punching
	forRelay         // on behalf of another node, so it must not be relayed again
)

type found struct {
	net.Conn // an *underlay.Spliced if a relay or proxy forwards it
	kind     underlay.RouteKind
	addr     netip.AddrPort
}

func (f found) route() underlay.Route {
	if s, ok := f.Conn.(*underlay.Spliced); ok && s.Via != "" {
		return underlay.Route{Kind: underlay.RouteRelayed, Via: s.Via}
	}
	return underlay.Route{Kind: f.kind, Addr: f.addr}
}

// Dial connects to a port of another instance over the best route. It returns underlay.ErrDirect if the port is not
// shared.
func (d *Dialer) Dial(ctx context.Context, q Request) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(d.Transport.Context(), cancel)()
	q.queue = d.queueOf(q)
	if err := d.awaitQueue(ctx, q, q.queue); err != nil {
		return nil, err
	}
	if q.Started != nil {
		q.Started()
	}
	dial := d.dialMember
	if q.To.Leaf {
		dial = d.dialLeaf
	}
	f, err := dial(ctx, q)
	if err != nil {
		return nil, err
	}
	route := f.route()
	d.noteRoute(q.To, route)
	if q.Port != Gossip || q.To.Leaf { // control connections to members are managed by their owners
		d.track(f.Conn, q.To.Name, route.Via, q.Port)
	}
	return f.Conn, nil
}

// Probe connects to r's gossip port for memberlist, or for the first probe of a liveness check. It does not try
// relays, which would delay crash detection.
func (d *Dialer) Probe(ctx context.Context, r *roster.Record) (net.Conn, error) {
	if r.Leaf {
		return d.Dial(ctx, Request{To: r})
	}
	f, err := d.dialDirect(ctx, Request{To: r, use: forProbe})
	return f.Conn, err
}

func (d *Dialer) track(conn net.Conn, peer, via string, port uint16) {
	route := conns.Route{Peer: peer, Home: via, Watched: port == underlay.PortConnections}
	if remote := AddrOf(conn.RemoteAddr()); via == "" && !isSpliced(conn) && d.isAtOwnSite(peer, remote) {
		route.Local = AddrOf(conn.LocalAddr()).Addr()
		route.Remote = remote.Addr()
	}
	d.Conns.Add(conn, route)
}

// isAtOwnSite reports whether a connection with remote stays within the site, without NAT. peer is "" for an inbound
// connection.
func (d *Dialer) isAtOwnSite(peer string, remote netip.AddrPort) bool {
	if peer == "" {
		// The peer is unknown, so use the source address. Only neighbors dial a leaf.
		return d.isOnLink(remote) || d.Transport.Leaf.Load() && remote.Addr().IsPrivate()
	}
	r := d.Cluster.Current(peer)
	return r != nil && r.HasIP(remote.Addr()) && (d.isOnLink(remote) || r.Leaf && d.known(r).winner == remote)
}

type attempt = dialrace.Attempt[found]

type dialFunc = func(context.Context, Request) (found, error)

// first races the attempts and returns the earliest success. It stops early if the peer reports that the port is not
// shared. On failure, the error wraps that of attempts[0].
func first(ctx context.Context, attempts ...attempt) (found, error) {
	if len(attempts) == 1 {
		return attempts[0].Run(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	for i, a := range attempts {
		attempts[i].Run = func(ctx context.Context) (found, error) {
			f, err := a.Run(ctx)
			if err == underlay.ErrDirect {
				cancel(err)
			}
			return f, err
		}
	}
	f, winner, errs := dialrace.First(ctx, attempts)
	switch {
	case winner >= 0:
		return f, nil
	case slices.Contains(errs, underlay.ErrDirect):
		return found{}, underlay.ErrDirect
	}
	return found{}, summarize(errs)
}
