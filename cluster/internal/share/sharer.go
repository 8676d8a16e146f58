// Package share replicates named states among the nodes that share them. It treats each state as opaque data.
//
// It does not use gossip, because a large cluster can gossip only a few changes per second, and needs that capacity
// for joins and failures. Instead, it uses three mechanisms:
//   - Each change is sent down a tree of connections (spread.go). gather.go, ring.go and link.go are the sending
//     side, and serve.go and inbox.go the receiving side.
//   - Digest packets to random peers detect what the tree missed (digest.go). report.go and ledger.go distinguish
//     delayed changes from lost ones.
//   - After a mismatch, the node fetches what it lacks from that peer (repair.go, fetch.go). sync.go does the same
//     for a new state.
//
// leave.go and close.go hand a state over so that no data is lost when a node stops. recipient.go finds a peer for
// it, using farewell.go and offer.go. channel.go has the code common to all connections, and memory.go limits their
// memory.
//
// An application's State is called only from goroutines and connections that serve no other state.
//
// Changes are not signed. A node accepts data only from peers that may write the state, and such a peer gains nothing
// by forging another's change.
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
	// MaxState is the size at which a state stops accepting local changes.
	MaxState = 16 << 20

	// MaxMerged is the maximum size of a state that can be transferred. It exceeds MaxState because each side of a
	// partition may have filled its copy.
	MaxMerged = 4 * MaxState
)

var (
	ErrClosed       = errors.New("the state is closed")
	ErrShared       = errors.New("this node already shares a state of that name")
	ErrOtherOptions = errors.New("nodes disagree on its options")
	ErrMayNotWrite  = errors.New(`the policy does not let this node write it; add a "write" line for it on all nodes`)
)

// Peer is another live instance, with its permissions for one state.
type Peer struct {
	Name       string
	Instance   uint64
	Epoch      uint64
	Leaf       bool
	SavesPower bool // the peer is known to be a leaf that saves power
	Writes     bool // this node's policy lets the peer write the state
}

func (p Peer) address() wire.Instance { return wire.Instance{Name: p.Name, ID: p.Instance} }

// Conn is an authenticated control connection whose opening FrameShare has been exchanged.
type Conn struct {
	Control *control.Conn
	Peer    string // the peer's name, for messages

	// Writes reports whether the peer may write a state. It fails once the peer's certificate is invalid.
	Writes func(state string) (bool, error)

	// Permit blocks the traffic of unreserved states while this node may have missed a revocation. It may be nil.
	Permit *gate.Permit
}

var errNoWriteLine = errors.New(`the policy has no "write" line for the sender`)

// checkWriter waits for the Permit if necessary, and returns an error unless the peer may write the state.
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

// Cluster is the Sharer's interface to its node. No method is called while this package holds a lock.
type Cluster interface {
	Self(state string) Peer

	// Changed returns a channel that is closed when a member, the policy, or the result of IsJoining next changes.
	Changed() <-chan struct{}

	// Peers returns the other live nodes that share a state, possibly with a few false positives.
	Peers(state string) []Peer

	// Find returns a live instance, whether or not it shares the state. It does not find observers, which cannot be
	// fetched from.
	Find(state string, who wire.Instance) (Peer, bool)

	HasLeft(peer Peer) bool

	// NoteNotShared reports that a peer returned by Peers does not actually share the state.
	NoteNotShared(state string, peer Peer)

	// IsJoining reports whether the node does not know yet which nodes share a state.
	IsJoining(state string) bool

	// IdleDelay returns least, or a longer delay if this node saves power.
	IdleDelay(least time.Duration) time.Duration

	// Dial connects to a peer. It applies its own timeout.
	Dial(ctx context.Context, to Peer) (Conn, error)

	Explain(err error) error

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

// Sharer replicates all of a node's shared states.
type Sharer struct {
	cluster  Cluster
	self     wire.Instance
	interval time.Duration // time between digest rounds
	log      *ratelog.Log

	ctx    context.Context
	cancel context.CancelFunc
	tasks  await.TaskGroup

	comparing sync.Once         // starts compareRegularly
	arrived   chan wire.Digests // digests queued for compareRegularly
	activity  await.Notifier    // notified when a state is added or changes

	spreader   spreader
	farewells  farewells
	fetchSlots await.KeyedSemaphore[uint64]
	offerSlots await.KeyedSemaphore[uint64] // separate from fetchSlots, because a peer answers an offer only after its own fetch
	accepted   atomic.Int64                 // number of inbound connections

	mu          sync.Mutex         // taken after spreader.mu
	states      map[uint64]*Shared // by ID
	handovers   map[*handover]bool // handovers that Drain is not waiting for yet
	budget      *budget.Budget
	pieces      budget.Account
	overdrawing *assembly // the assembly that may exceed the memory limit
	answers     budget.Account
	draining    chan struct{} // closed by Drain
	stats       Stats
}

// New returns a Sharer without states. It starts no goroutines.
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

func (s *Sharer) Names() (names []string) {
	for _, state := range s.all() {
		if !IsReserved(state.name) {
			names = append(names, state.name)
		}
	}
	return names
}

// IsReserved reports whether a state is internal to Parley. All nodes share such a state and may send it, so its
// Merge must verify the data.
func IsReserved(state string) bool { return strings.HasPrefix(state, wire.ReservedState) }

func (s *Sharer) Stats() Stats {
	s.mu.Lock()
	stats := s.stats
	stats.States = len(s.states)
	s.mu.Unlock()
	stats.Links, stats.QueuedBytes = s.spreader.load()
	return stats
}

func (s *Sharer) count(counter *uint64, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*counter += uint64(n)
}

// Largest returns the size of the largest unreserved state. It does not block on user code.
func (s *Sharer) Largest() (size int) {
	for _, sh := range s.all() {
		if !IsReserved(sh.name) {
			size = max(size, sh.knownSize())
		}
	}
	return size
}

// members returns the other live nodes, regardless of which states they share.
func (s *Sharer) members() []Peer { return s.cluster.Peers(wire.ReservedState) }

func (s *Sharer) all() []*Shared {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.states))
}

func (s *Sharer) byID(id uint64) *Shared {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.states[id]
}

func (s *Sharer) byName(name string) *Shared { return s.byID(wire.DigestOf([]byte(name))) }
