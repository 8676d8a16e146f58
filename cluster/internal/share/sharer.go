// Package share keeps named states equal among the nodes that share them. It never looks into a state.
//
// Gossip would be the obvious way, but a large cluster gossips only a few changes a second, and needs them for joins
// and failures. So there are three other ways:
//
//	spread.go  a change goes down a tree of connections: through gather.go, ring.go, link.go with its lanes,
//	           and at the other end serve.go and inbox.go
//	digest.go  a packet to a random peer finds what the tree has missed; report.go and ledger.go tell late from lost
//	repair.go  the node then fetches what it lacks from that peer (fetch.go); sync.go does so for a new state
//
// leave.go and close.go see to it that a node takes nothing with it: recipient.go asks peers by farewell.go and offer.go.
// channel.go has what the ends of all connections have in common, and memory.go their bounds.
//
// A user's code runs only on goroutines and connections that belong to its state.
//
// Nothing is signed. A node takes bytes only from a peer that may write the state, which could as well make them up.
package share

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
)

const (
	// MaxState is the size at which a state takes no more changes from this node.
	MaxState = 16 << 20

	// MaxMerged is the size up to which a state still travels. The parts of a partition may each have filled theirs.
	MaxMerged = 4 * MaxState
)

// Errors of a Sharer and its states.
var (
	ErrClosed       = errors.New("the state is closed")
	ErrShared       = errors.New("this node already shares a state of that name")
	ErrOtherOptions = errors.New("nodes disagree on its options")
	ErrMayNotWrite  = errors.New(`the policy does not let this node write it; add a "write" line for it on all nodes`)
)

// Peer is another live instance, as one state sees it.
type Peer struct {
	Name       string
	Instance   uint64
	Epoch      uint64
	Leaf       bool
	SavesPower bool // it is known to be a leaf that saves power
	Writes     bool // this node's policy lets it write the state
}

func (p Peer) address() wire.Instance { return wire.Instance{Name: p.Name, ID: p.Instance} }

// Conn is an authenticated control connection behind its FrameShare.
type Conn struct {
	Control *control.Conn
	Peer    string // for messages

	// Writes reports whether the peer may write a state. It fails once the peer's certificate is invalid.
	Writes func(state string) (bool, error)

	// Permit holds up the states that are not reserved. It may be nil.
	Permit *gate.Permit
}

var errNoWriteLine = errors.New(`the policy has no "write" line for the sender`)

// checkWriter returns nil once a state may be taken from the peer.
func (c Conn) checkWriter(ctx context.Context, state string) error {
	if !IsReserved(state) {
		if err := c.Permit.Await(ctx); err != nil {
			return err
		}
	}
	allowed, err := c.Writes(state)
	if err == nil && !allowed {
		return errNoWriteLine
	}
	return err
}

// Cluster is what a Sharer needs of its node. No method is called under a lock of this package.
type Cluster interface {
	// Self returns this node.
	Self(state string) Peer

	// Changed returns a channel that is closed at the next change of a member, of the policy, or of IsJoining.
	Changed() <-chan struct{}

	// Peers returns the other live members that share a state, and perhaps a few that do not.
	Peers(state string) []Peer

	// Find returns a live instance, whatever it shares. An observer does not write: nobody can ask it.
	Find(state string, who wire.Instance) (Peer, bool)

	// HasLeft reports whether a peer has said goodbye.
	HasLeft(peer Peer) bool

	// NoteNotShared reports that a peer which Peers has returned does not share the state after all.
	NoteNotShared(state string, peer Peer)

	// IsJoining reports whether the node has yet to learn which nodes share a state.
	IsJoining(state string) bool

	// IdleDelay lengthens a pause if this node saves power.
	IdleDelay(least time.Duration) time.Duration

	// Dial connects to a peer. It has a time limit of its own.
	Dial(ctx context.Context, to Peer) (Conn, error)

	// Explain puts the error that has ended a dialed connection into an operator's words.
	Explain(err error) error

	// SendPacket sends a user message that may get lost.
	SendPacket(to wire.Instance, msg []byte)
}

// Stats has the fields of cluster.SharedStats.
type Stats struct {
	States      int
	QueuedBytes int
	Links       int

	Sent        uint64
	Received    uint64
	Dropped     uint64
	Rejected    uint64
	Repairs     uint64
	RepairBytes uint64
}

// Sharer has all shared states of a node.
type Sharer struct {
	cluster  Cluster
	self     wire.Instance
	interval time.Duration // between two rounds of digests
	log      *ratelog.Log

	ctx    context.Context
	cancel context.CancelFunc
	tasks  await.TaskGroup

	comparing sync.Once         // starts compareRegularly
	arrived   chan wire.Digests // digests that wait for it
	activity  await.Notifier    // a state was added or has changed

	spreader   spreader
	farewells  farewells
	fetchSlots await.KeyedSemaphore[uint64]
	offerSlots await.KeyedSemaphore[uint64] // apart, since a peer answers an offer only after its own fetch
	accepted   atomic.Int64                 // connections

	mu          sync.Mutex         // after spreader.mu
	states      map[uint64]*Shared // by ID
	handovers   map[*handover]bool // that Drain has not taken over
	budget      *budget.Budget
	pieces      budget.Account
	overdrawing *assembly // see keep
	answers     budget.Account
	draining    chan struct{} // closed by Drain
	stats       Stats
}

// New returns a Sharer without states, which has no goroutines yet.
func New(cluster Cluster, self wire.Instance, interval time.Duration, log *ratelog.Log) *Sharer {
	s := &Sharer{
		cluster: cluster, self: self, interval: interval, log: log,
		arrived:   make(chan wire.Digests, maxArrived),
		draining:  make(chan struct{}),
		handovers: make(map[*handover]bool),
		farewells: farewells{searches: make(map[*search]bool), unsent: make(map[wire.Instance][]report)},
		states:    make(map[uint64]*Shared),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.spreader.init(s)
	s.UseBudget(nil)
	return s
}

// Names returns the names of the states, without the reserved ones.
func (s *Sharer) Names() (names []string) {
	for _, state := range s.all() {
		if !IsReserved(state.name) {
			names = append(names, state.name)
		}
	}
	return names
}

// IsReserved reports whether a state is one of Parley's own. All nodes share it and may pass it on, so its Merge
// must verify what it gets.
func IsReserved(state string) bool { return strings.HasPrefix(state, wire.ReservedState) }

// Stats returns the present figures.
func (s *Sharer) Stats() Stats {
	s.mu.Lock()
	stats := s.stats
	stats.States = len(s.states)
	s.mu.Unlock()
	stats.Links, stats.QueuedBytes = s.spreader.load()
	return stats
}

// count adds to a counter in s.stats.
func (s *Sharer) count(counter *uint64, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*counter += uint64(n)
}

// Largest returns the size of the largest state that is not reserved. It waits for no user's code.
func (s *Sharer) Largest() (size int) {
	for _, sh := range s.all() {
		if !IsReserved(sh.name) {
			size = max(size, sh.knownSize())
		}
	}
	return size
}

// members returns the other live members, whatever they share.
func (s *Sharer) members() []Peer { return s.cluster.Peers(wire.ReservedState) }

func (s *Sharer) all() []*Shared {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.states))
}

// byID returns a state, or nil.
func (s *Sharer) byID(id uint64) *Shared {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.states[id]
}

// byName returns a state, or nil.
func (s *Sharer) byName(name string) *Shared { return s.byID(wire.DigestOf([]byte(name))) }
