package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/ports"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/quiet"
)

// Node is one member of a gossip cluster. End it with Leave or Close. Its methods are safe for concurrent use.
//
// Stopping a node waits for its goroutines. Those of memberlist end by themselves within seconds.
type Node struct {
	// Set by Start.
	settings  *settings
	name      string
	instance  uint64
	key       string             // memberlist's name for this node
	identity  *identity.Identity // nil without certificates
	transport *mlnet.Transport
	ml        *memberlist.Memberlist

	lifetime
	logs
	counters

	// mu guards this block. memberlist.go has the order of locks.
	mu    sync.RWMutex
	table *roster.Table

	// Leaves and homes; reach.go is the map. mu guards this block, too.
	reach     reachState
	homes     homes
	guests    guests
	splices   splices
	sources   []*source
	watches   map[string]*homeWatch // by the home's key
	unvouched map[string]int        // the instances in their grace time, and how many steps of it have passed
	failing   bool                  // failUnvouched runs

	// Connections of mailboxes and sockets.
	ports     ports.Table
	conns     conns.Open
	expected  conns.Expected
	callsSeen callsSeen
	callBacks chan struct{} // a token for each that is being dialed
	aliases   sync.Map      // alias by the member's name
	moved     await.Bell
	homeTrip  atomic.Int64 // of a leaf: the round trip to its latest home

	// Frames.
	gossip  *gossip
	limiter pace.Limiter // all rate limits; a key begins with its purpose

	view      *view
	timing    *timing
	publisher *publisher
	verifier  *verifier
	joiner    *joiner
	liveness  *liveness
	conflicts *conflicts
	catalog   *catalog
	inbox     *inbox
}

// Start checks cfg, opens the gossip port and returns a cluster of one node; see [Node.Join].
//
// Errors: [*ConfigError], or a wrapped system error if the address or DataDir cannot be used.
func Start(cfg Config) (*Node, error) {
	s, err := cfg.check()
	if err != nil {
		return nil, err
	}
	bind, advertise, guess, err := s.addresses(context.Background())
	if err != nil {
		return nil, err
	}
	logger := s.Logger.With("node", s.Name)
	now := cmp.Or(s.hooks.epoch, uint64(time.Now().UnixMilli()))
	s.metadata.Epoch, err = nextEpoch(s.DataDir, now, logger)
	if err != nil {
		return nil, fmt.Errorf("cluster: data directory: %w", err)
	}
	n := newNode(s, quiet.NewQueue(logger, logQueueSize))
	if err := n.listen(bind, advertise); err != nil {
		n.logQueue.Close()
		return nil, err
	}
	n.logStart(guess)
	n.publisher.spreadCertificate()
	n.transport.Hidden.Store(s.Hidden)
	n.transport.Start() // not earlier: the callbacks use n.ml
	n.spawn(n.conflicts.watch)
	n.spawn(n.joiner.rejoin)
	n.spawn(n.timing.watchLoad)
	if n.identity != nil {
		n.spawn(n.verifier.watchIdentity)
		n.spawn(n.keepHomes)
	}
	if !s.Observer {
		n.spawn(n.watchInbound)
	}
	if guess != "" {
		n.spawn(n.watchAddress)
	}
	return n, nil
}

// newNode returns a node without ports and without a record.
func newNode(s *settings, queue *quiet.Queue) *Node {
	n := &Node{
		settings: s, name: s.Name, instance: s.metadata.Instance, identity: s.identity,
		logs: newLogs(queue),
	}
	n.homes = homes{tried: make(map[string]*trial), places: make(map[string]place), wake: make(chan struct{}, 1)}
	n.guests = guests{byKey: make(map[string]*follower), watchers: make(map[string]*follower)}
	n.splices.byName = make(map[string]*spliceShare)
	n.watches, n.unvouched = make(map[string]*homeWatch), make(map[string]int)
	n.callBacks = make(chan struct{}, maxCallBacks)
	if s.Leaf == LeafAlways {
		n.reach.reason = "it is configured to be one"
	}
	n.key = roster.Key(n.name, n.instance)
	n.table = roster.NewTable(n.key, s.MaxMembers)
	n.lifetime.begin()
	n.view = newView(n)
	n.timing = newTiming(n, n.memberlistConfig())
	n.publisher = newPublisher(n)
	n.verifier = newVerifier(n)
	n.joiner = newJoiner(n)
	n.liveness = newLiveness(n)
	n.conflicts = newConflicts(n)
	n.catalog = newCatalog(n)
	n.inbox = &inbox{node: n}
	return n
}

// listen opens the ports, stores the node's first record and creates memberlist.
func (n *Node) listen(bind, advertise netip.AddrPort) (err error) {
	s := n.settings
	n.transport, err = mlnet.Listen(bind, mlnet.Config{
		Security:  mlnet.Security{Identity: s.identity, Keys: s.keys.all},
		Advertise: advertise, Label: s.Cluster, StreamTimeout: n.timing.streamTimeout(), Log: n.log,
		Name: n.key, ProbeTimeout: n.timing.config.ProbeInterval - n.timing.config.ProbeTimeout, Patience: n.timing.patience,
		AckTimeout: n.timing.config.ProbeTimeout, OnLateAck: n.timing.noteLateAck,
		IsMember: n.isMember, OnReject: n.verifier.noteRejection, Network: s.hooks.network,
		OnPreamble: n.handlePreamble, OnTether: n.serveTether, Locate: n.locate,
	})
	if err != nil {
		return err
	}
	n.transport.Leaf.Store(n.publisher.saysLeaf())
	if err := n.publisher.fit(func(*codec.Metadata) {}); err != nil { // no lock: n is not shared yet
		_ = n.transport.Shutdown()
		return &ConfigError{Field: "Tags", Err: err}
	}
	n.timing.config.Transport, n.gossip = n.transport, newGossip(&n.timing.untuned, &n.view.members)
	if n.ml, err = memberlist.Create(n.timing.config); err != nil {
		_ = n.transport.Shutdown()
		return fmt.Errorf("cluster: start: %w", err)
	}
	return nil
}

func (n *Node) logStart(guess string) {
	log, advertise := n.logQueue.To, n.transport.Advertise // written before Start returns
	log.Info("gossip started", "bind", n.transport.Bound.String(), "advertise", advertise.String(),
		"epoch", n.Epoch(), "encrypted", n.Keys() != nil, "certified", n.Identity() != nil)
	if n.Keys() == nil && !n.transport.Bound.Addr().IsLoopback() {
		log.Warn("gossip is open: any host that reaches this address can join under any name; "+adviceIdentity,
			"bind", n.transport.Bound.String())
	}
	for _, w := range n.Warnings() {
		log.Warn(w.String())
	}
	loopback := advertise.Addr().IsLoopback()
	switch {
	case n.isLeaf():
		log.Info("this node is a leaf: " + n.reach.reason)
	case guess != "" && loopback:
		log.Warn("other hosts cannot reach this node: "+guess+"; set the address to advertise", "advertise", advertise.String())
	case guess != "":
		log.Info("advertising "+guess, "advertise", advertise.String())
	case loopback && !n.transport.Bound.Addr().IsLoopback():
		log.Warn("other hosts cannot reach this node: it advertises a loopback address", "advertise", advertise.String())
	}
}

// Name returns the node's name.
func (n *Node) Name() string { return n.name }

// Instance returns the random number, never 0, that identifies this run of the node.
func (n *Node) Instance() uint64 { return n.instance }

// Epoch returns the number that orders the instances of this name. It grows while the node runs if the cluster
// remembers an earlier instance whose clock was ahead.
func (n *Node) Epoch() uint64 { return n.record(n.key).Epoch }

// Identity returns the identity of [Config.Security], or nil.
func (n *Node) Identity() *identity.Identity { return n.identity }

// Keys returns the gossip keys, or nil if gossip is not encrypted. They may be changed while the node runs.
func (n *Node) Keys() *Keyring { return n.settings.keys }

// IsObserver reports whether the node was started with Config.Observer.
func (n *Node) IsObserver() bool { return n.settings.Observer }

// Addr returns the advertised gossip address as ip:port. It changes if the host loses an address that was guessed.
func (n *Node) Addr() string { return n.address().String() }

// BindHost returns the IP address, or wildcard, on which the node's services should listen.
func (n *Node) BindHost() string { return n.transport.Bound.Addr().String() }

// Done returns a channel that is closed once the node has stopped: by Close, by Leave, or because its name was
// taken.
func (n *Node) Done() <-chan struct{} { return n.done }

// Err returns nil unless the node has stopped because its name was taken. That error wraps [ErrNameTaken] and
// gives the address and epoch of the newer node.
func (n *Node) Err() error {
	select {
	case <-n.done:
		if cause := context.Cause(n.ctx); cause != ErrClosed {
			return cause
		}
	default:
	}
	return nil
}

// isSelf reports whether addr is where this node listens.
func (n *Node) isSelf(addr netip.AddrPort) bool {
	bound := n.transport.Bound
	if addr == n.address() || addr == bound {
		return true
	}
	return bound.Addr().IsUnspecified() && addr.Port() == bound.Port() &&
		(addr.Addr().IsLoopback() || slices.Contains(seeds.LocalAddrs(), addr.Addr()))
}
