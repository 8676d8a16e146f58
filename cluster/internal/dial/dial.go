// Package dial connects to other nodes directly, by a leaf's callback, by hole punching or through a relay, and serves
// as a relay for others. Package cluster gives its [Dialer] the member list and the transport. The path, which the code
// also calls a way, is chosen before the first byte and never changes.
//
//	to a member   the address that has proved it (addresses.go, direct.go); else through another member (relay.go)
//	to a leaf     its address in this node's network; a call-back (callback.go), or between leaves a meeting
//	              (holepunch.go); else through a home (leaf.go)
//
// Each way has a head start, after which the next is tried beside it. Homes and relays copy by relay_serve.go.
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

// Cluster is what a Dialer needs of its node. No method is called under a lock of the Dialer.
type Cluster interface {
	Self() *roster.Record
	Record(key string) *roster.Record   // nil if unknown
	Current(name string) *roster.Record // nil if unknown
	Gossipers() []*roster.Record        // the listed members that are no leaves

	// Homes returns those that this node has a control connection to, and that can call leaf.
	Homes(leaf *roster.Record) []Home

	// SendToLeaf sends a user message through all homes of leaf. It reports false if the leaf is gone.
	SendToLeaf(leaf *roster.Record, msg []byte) bool

	// Now returns the time for a connect request that the named member will check. AgeOf is that check.
	Now(member string) time.Time
	AgeOf(t time.Time) time.Duration

	VerifySeal(name string, seal []byte, purpose string, message ...[]byte) error
	MayBeHome(r *roster.Record) bool

	// CheckCopy returns why certificates or policy forbid this node to copy for request, or nil.
	CheckCopy(request wire.ConnectRequest, to *roster.Record) error

	// Guard calls end when check fails after a change of the identity, until release is called.
	Guard(end func(), check func() error) (release func())

	// CloseConns closes those of Dialer.Conns that are chosen. It does not wait.
	CloseConns(chosen func(conns.Route) bool)

	// Port returns what serves and closes the connections for a port of this node, or nil if it is not shared.
	Port(number uint16) func(context.Context, net.Conn)
}

// Home is a member that this node has a control connection to.
type Home struct {
	Name      string
	RoundTrip time.Duration
	Late      bool
}

// Config describes a Dialer.
type Config struct {
	Cluster    Cluster
	Transport  *mlnet.Transport
	Log        *ratelog.Log
	Rate       int  // of the bytes that are copied for one caller, in a second; 0: any
	LeafDirect bool // leaves may connect to each other without a home in between
}

// Dialer is safe for concurrent use. Its goroutines are those of the transport.
type Dialer struct {
	Config
	Conns    conns.Open     // of mailboxes and sockets
	Expected conns.Expected // call-backs and dial backs
	Counts   Counts

	relayOff     atomic.Bool
	limiter      pace.Limiter
	idlers       sync.Map                     // of *func(via string)
	turns        await.KeyedSemaphore[string] // by the receiver of connect requests
	requestsSeen requestsSeen
	callBacks    chan struct{} // a token for each that is being dialed
	copies       copies
	pushes       underlay.PushSplices // those copies that carry pushes

	mu      sync.Mutex         // taken after all locks of the node
	paths   map[string]*path   // by the instance's key
	movedAt time.Time          // when the address of this node or its router last changed
	met     map[string][]metAt // by name, the latest first

	windows map[netip.AddrPort]*window // of the addresses that are being dialed; guarded by mu
}

// Counts are the events of a Dialer.
type Counts struct {
	Direct, CalledBack, Punched, Relayed atomic.Uint64 // dials, by the way that they took
	PunchesFailed, Searches              atomic.Uint64

	CallBacks, CallsRejected  atomic.Uint64 // as a leaf, or a third node
	Copied, CopiesRefused     atomic.Uint64 // to members
	Malformed, StreamsRefused atomic.Uint64
}

// New returns a Dialer that knows no ways yet. The Transport may be set later, before the first connection.
func New(cfg Config) *Dialer {
	return &Dialer{
		Config:    cfg,
		callBacks: make(chan struct{}, maxCallBacks),
		copies:    copies{byName: make(map[string]*copyShare)},
		paths:     make(map[string]*path),
		windows:   make(map[netip.AddrPort]*window),
		met:       make(map[string][]metAt),
	}
}

// SetRelay implements underlay.Paths.
func (d *Dialer) SetRelay(on bool) { d.relayOff.Store(!on) }

// RelayCounts implements underlay.Paths.
func (d *Dialer) RelayCounts() (copied, refused uint64) {
	return d.Counts.Copied.Load(), d.Counts.CopiesRefused.Load()
}

// RelayLoad implements underlay.Paths.
func (d *Dialer) RelayLoad() (copying, limit int) { return d.copies.count(), MaxCopies }

// Gossip is the number of the gossip port itself.
const Gossip = 0

// Request says what to connect to.
type Request struct {
	To   *roster.Record
	Port uint16

	// Mailbox says that the port is always shared, so that a direct dial waits for no answer. Nor does it wait for
	// its turn, since a mailbox makes few connections.
	Mailbox bool

	underlay.DialOptions

	use         use
	isCallBack  bool          // it yields to this node's own dials, because a home can relay for the caller
	line        string        // in which it has waited for its turn
	connectTime time.Duration // for reaching a relay
}

// use is what a connection to the gossip port is for.
type use int

const (
	forUser      use = iota
	forProbe         // it judges the peer by itself, whatever doubts there are
	forPreamble      // a call-back, or a request to a home
	forHolePunch     // the same, from a port that is dialed from again
	forRelay         // on behalf of another node, so it takes no further hop
)

// found is a connection, and the way that it has taken.
type found struct {
	net.Conn // an *underlay.Spliced if a third node or a proxy copies it
	kind     underlay.RouteKind
	addr     netip.AddrPort
}

func (f found) way() underlay.Route {
	if s, ok := f.Conn.(*underlay.Spliced); ok && s.Via != "" {
		return underlay.Route{Kind: underlay.RouteRelayed, Via: s.Via}
	}
	return underlay.Route{Kind: f.kind, Addr: f.addr}
}

// Dial connects to a port of another instance by the best way. underlay.ErrDirect means that it is not shared.
func (d *Dialer) Dial(ctx context.Context, q Request) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(d.Transport.Context(), cancel)()
	q.line = d.lineOf(q)
	if err := d.awaitTurn(ctx, q, q.line); err != nil {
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
	way := f.way()
	d.noteWay(q.To, way)
	if q.Port != Gossip || q.To.Leaf { // control connections to members have their own owners
		d.track(f.Conn, q.To.Name, way.Via, q.Port)
	}
	return f.Conn, nil
}

// Probe connects to the gossip port of r for memberlist, or for the first probe of a liveness check. It asks no
// relay, which would delay the news of a crash.
func (d *Dialer) Probe(ctx context.Context, r *roster.Record) (net.Conn, error) {
	if r.Leaf {
		return d.Dial(ctx, Request{To: r})
	}
	f, err := d.dialDirect(ctx, Request{To: r, use: forProbe})
	return f.Conn, err
}

func (d *Dialer) track(conn net.Conn, peer, via string, port uint16) {
	way := conns.Route{Peer: peer, Home: via, Watched: port == underlay.PortConnections}
	if remote := AddrOf(conn.RemoteAddr()); via == "" && !isSpliced(conn) && d.isAtOwnSite(peer, remote) {
		way.Local = AddrOf(conn.LocalAddr()).Addr()
		way.Remote = remote.Addr()
	}
	d.Conns.Add(conn, way)
}

// isAtOwnSite reports whether no router translates a connection with remote. peer is "" if that has dialed.
func (d *Dialer) isAtOwnSite(peer string, remote netip.AddrPort) bool {
	if peer == "" {
		// The peer is unknown, so the source address decides. Only neighbours dial a leaf.
		return d.isOnLink(remote) || d.Transport.Leaf.Load() && remote.Addr().IsPrivate()
	}
	r := d.Cluster.Current(peer)
	return r != nil && r.HasIP(remote.Addr()) && (d.isOnLink(remote) || r.Leaf && d.known(r).winner == remote)
}

type attempt = dialrace.Attempt[found]

// dialFunc connects by one kind of way.
type dialFunc = func(context.Context, Request) (found, error)

// first runs a race. The peer's word that the port is not shared ends it. The error wraps that of the first attempt.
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
