// Package reach finds out whether other nodes can dial this one, and at which addresses. It makes the node a leaf if they
// cannot; package homeconn explains leaves.
//
// A [Monitor] asks a member, called the prober, to dial this node back (dialback.go, prober.go), and does the same for
// others (serve.go). It checks when the node joins (join.go), and again when a member receives no inbound traffic
// (demotion.go), when a leaf may have become reachable (promotion.go), and when the host's address changes
// (hostchange.go). The results determine the addresses in the node's record (addresses.go) and its role (role.go).
package reach

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/oswatch"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Dialer makes the connections that checks need, and closes those that a move has made useless.
type Dialer interface {
	// Check opens an authenticated connection to member, sends the check that prepare returns, and waits for the result.
	// prepare gets the connection's round-trip time and local address.
	Check(ctx context.Context, member netip.AddrPort, prepare func(time.Duration, netip.AddrPort) wire.Check) (wire.Checked, error)

	// Expect returns a channel for the inbound connection that presents token, until done is called.
	Expect(token wire.Token) (arrived <-chan net.Conn, done func())

	DialBack(ctx context.Context, addr netip.AddrPort, token wire.Token) error      // connects, and proves that it knows token
	PingAnyPath(ctx context.Context, r *roster.Record, timeout time.Duration) error // probes r, through a relay if necessary
	IsPermanent(err error) bool                                                     // the error of a join will persist until some configuration changes

	Addr(*roster.Record) netip.AddrPort
	AwaitAddr(context.Context, *roster.Record) netip.AddrPort // like Addr, after any search for a working address

	CloseConns(chosen func(conns.Route) bool)
	ForgetAll() // discards the known routes
	NoteMove()  // like ForgetAll, and closes the connections to other sites
}

// Leaf is the node's role as a leaf; see package leaf.
type Leaf interface {
	// Join joins as a leaf. If it has to dial the seed, it calls begin first, and end when the attempt has finished.
	Join(ctx context.Context, seed netip.AddrPort, begin func() (end func())) error

	IsAdmittedLocked() bool // a home has accepted the node since it became a leaf
	RedialLocked()          // replaces the connections to the homes
	NoteNetworkChange()
	NextMove() <-chan struct{} // closed when the address of the leaf or of its router changes
}

// Failure describes a dial-back that did not arrive. It has the fields of cluster.DialBackError.
type Failure struct {
	Member string
	Addr   netip.AddrPort
	SeenAs netip.Addr
	Cause  error
	NoLeaf error
}

// Explanation describes a Failure to the user.
type Explanation interface {
	error
	Reason() string // describes only the failed check, for a node that has become a leaf
}

type Config struct {
	Conns     *homeconn.Set
	Leaf      Leaf
	Publisher part.Publisher
	Dialer    Dialer
	Watch     *oswatch.Watch // reports changes to the host's network; the zero Watch reports none

	Forced    string // why the node must always be a leaf, or ""
	NoLeaf    error  // why the node cannot be a leaf, or nil
	SavePower bool
	Advertise seeds.HostPort // empty unless the user has set it
	Lookup    seeds.Lookup   // resolves Advertise

	HasSeed func() bool               // reports whether the node has a seed other than itself
	Explain func(Failure) Explanation // returns the error that the user sees
}

// Port describes the node's open gossip port.
type Port struct {
	Network          underlay.Network
	Bound, Advertise netip.AddrPort
	Guess            string         // how Advertise was chosen, or "" if it was configured; see seeds.AdvertiseAddr
	IsPrivate        bool           // it admits only the node's own user
	Admitted         *atomic.Uint64 // counts inbound streams
}

// Monitor knows at which addresses this node can be dialed, and whether it must be a leaf.
type Monitor struct {
	part.Env
	Config

	Moves      roster.Feed[netip.Addr]     // the host has a new address; the roster's lock is held
	Promotions roster.Feed[netip.AddrPort] // this leaf has become a member, because the member at that address reached it

	host        *hostNetwork
	port        Port
	sought      chan netip.Addr // the addresses of nodes that tried to join through this leaf
	isFinishing atomic.Bool     // finishFirstCheck's goroutine is running

	// The roster's lock guards this block.
	state        reachState
	proven       scope // greatest network distance from which a dial-back has arrived
	own          addresses
	reason       string // why the node is a leaf
	failedProber string // the member that could not dial back
	leafJoins    int    // joins as a leaf that are in progress
	wasAlone     bool   // whether the node was alone when the first of them started
}

func New(env part.Env, c Config) *Monitor {
	re := &Monitor{Env: env, Config: c, reason: c.Forced, sought: make(chan netip.Addr, 1)}
	re.host = &hostNetwork{Env: env, savePower: c.SavePower, isWatched: c.Watch.IsLive, peers: re.poolAddrs, onChange: c.Leaf.NoteNetworkChange}
	if re.Forced != "" {
		re.state = undialable
	}
	return re
}

// Start signs the initial addresses, and watches them until the node stops. Call it before any other method.
func (re *Monitor) Start(port Port) {
	re.port = port
	re.own.local = port.Advertise.Addr()
	if changes := re.Watch.Changes(); changes != nil {
		re.Go(func() { re.host.run(changes) })
	}
	switch {
	case port.Guess != "":
		re.updateOtherFamily()
		re.Go(re.watchHost)
	case re.Advertise.IsName():
		re.Go(re.watchName)
	}
	if !re.Observer {
		re.Go(re.watchInbound)
		re.Go(re.watchOutside)
	}
}

// WhyLeafLocked explains why this node is a leaf.
func (re *Monitor) WhyLeafLocked() string { return re.reason }

// OuterAddr returns the IPv4 address at which other networks reach this node, or else its main address.
func (re *Monitor) OuterAddr() netip.AddrPort {
	if mapped := re.addresses().mapped.ip; mapped.Is4() {
		return re.withPort(mapped)
	}
	return re.Roster.Self().Addr
}

// CheckSeed returns an error if a join at addr is certain to fail, because that node could never dial this one.
func (re *Monitor) CheckSeed(addr netip.AddrPort) error {
	if re.NoLeaf == nil || !re.advertisesLoopbackTo(addr) {
		return nil
	}
	return re.Explain(Failure{Addr: re.Roster.Self().Addr, Cause: ErrLoopback, NoLeaf: re.NoLeaf})
}

// poolAddrs returns the addresses of the members that this node prefers as homes.
func (re *Monitor) poolAddrs() (addrs []netip.AddrPort) {
	candidates := re.Conns.Candidates()
	for _, r := range candidates[:min(len(candidates), homeconn.Pool)] {
		addrs = append(addrs, re.Dialer.Addr(r))
	}
	return addrs
}

// reachState records what a node knows about its own reachability. A prober is a member that the node asks to dial it
// back. The transitions are:
//   - unchecked or moved to dialable, when a dial-back arrives;
//   - unchecked or moved to undialable, when the first dial-back fails;
//   - any member state to demoted, when probers can no longer reach the node (demotion.go);
//   - any member state to moved, when the host's address changes;
//   - any leaf state to dialable, when its homes can dial the node;
//   - any leaf state to unchecked, when no home accepts the node, or it takes over from homes that are gone.
type reachState uint8

const (
	unchecked  reachState = iota // a member that no prober has dialed
	moved                        // a member that no prober has dialed at its new address
	dialable                     // a member that a prober has dialed
	undialable                   // a leaf
	demoted                      // a leaf that was an established member
)

func (s reachState) isLeaf() bool { return s == undialable || s == demoted }
