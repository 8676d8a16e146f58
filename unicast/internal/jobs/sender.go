package jobs

import (
	"context"
	"maps"
	"math/rand/v2"
	"sync"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// keptQueues is the minimum number of queues before unused ones are dropped.
const keptQueues = 1024

type Host interface {
	// Members returns the members of group or, if names is not empty, those nodes. It does not block.
	Members(group string, names []string) Membership

	// FetchMembers waits until the node has fetched the data that is missing from Members.
	FetchMembers(ctx context.Context, group string)

	// CallQueue sends a request to reserve or release slots to a member, and waits for the reply.
	CallQueue(member string, route Route, job wirefmt.Job, line wirefmt.Line, terms Terms) (wirefmt.LineAnswer, Result)

	// Probe pings a member. The Verdict is Answered if a job can reach it.
	Probe(member string) Result
}

type Terms struct {
	NoPrefetch bool // omit the round-trip time, so that the member reserves only free slots
	Small      bool // the jobs do not use the bulk connection, so the ticket need not wait for it to drain
}

type Membership struct {
	Members []Member         // in random order
	Err     error            // why Members is empty, or await.ErrNotFetched if it may be incomplete
	Overdue map[string]error // live nodes whose membership could not be fetched in time
	Changed <-chan struct{}  // closed when the snapshot may be out of date; nil if changes are not signaled
}

type Member struct {
	Name     string
	Instance uint64
}

func (m Member) name() string { return m.Name }

// Config configures a Sender. All fields are required.
type Config struct {
	Host Host
	Done <-chan struct{}   // closed when the Messenger is closed
	Go   func(func()) bool // starts a goroutine that the Messenger waits for; returns false after Close
	Warn func(msg string, attrs ...any)

	// Tickets limits the outstanding tickets per member, and TicketPeers limits the number of members with tickets. The
	// limits exist because each ticket is an outstanding call. Beyond them, the Sender sends jobs without a ticket.
	Tickets, TicketPeers int
}

// A Sender holds the Queues of one node. The methods of the Sender, its Queues and its Feeds are safe for concurrent
// use.
type Sender struct {
	cfg Config

	// mu also guards all Queues, because they share tickets. It is not held during a call to a member.
	mu         sync.Mutex
	queues     map[Key]*Queue
	sweepAt    int    // the number of queues at which the unused ones are dropped
	clock      uint64 // logical clock that orders jobs and queues
	lastTicket uint32
	waitQueues map[uint32]*waitQueue // keyed by both the current and the previous ticket number
	quotas     map[string]*quota     // keyed by member name
}

// NewSender returns a Sender without queues. Its goroutines exit when cfg.Done is closed.
func NewSender(cfg Config) *Sender {
	return &Sender{
		cfg: cfg, lastTicket: rand.Uint32(),
		queues: make(map[Key]*Queue), waitQueues: make(map[uint32]*waitQueue), quotas: make(map[string]*quota),
	}
}

// A Key identifies a Queue. Members treat all jobs with the same Key alike.
type Key struct {
	Group      string
	Topic      string // the application's topic
	Reserved   string // the reserved topic that the jobs are sent to; empty for application messages
	Kind       codec.Kind
	Unlisted   bool // the caller supplies the members instead of the node
	Stored     bool // the caller persists each attempt, so tickets prefetch further ahead
	NoPrefetch bool // tickets ask only for slots that are free
	Large      bool // the jobs exceed LargeJob; they have a separate queue so that small jobs need not wait for their transfer

	// Class, if set, names a set of topics that use the same slots on every member. Topic is any one of them.
	Class string
}

func (k *Key) hasTermsOf(other *Key) bool {
	return k.Stored == other.Stored && k.NoPrefetch == other.NoPrefetch && k.Large == other.Large
}

// Queue returns the Queue for key, creating it if necessary. The caller must call its Release method.
func (s *Sender) Queue(key Key) *Queue {
	id := key
	if key.Class != "" {
		id.Topic = ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.queues[id]
	if q == nil {
		s.sweepLocked()
		q = &Queue{key: key, s: s}
		s.queues[id] = q
	}
	q.users.Add(1)
	return q
}

func (s *Sender) sweepLocked() {
	if len(s.queues) >= s.sweepAt {
		maps.DeleteFunc(s.queues, func(_ Key, q *Queue) bool { return q.users.Load() == 0 })
		s.sweepAt = max(keptQueues, 2*len(s.queues))
	}
}

func (s *Sender) tickLocked() uint64 {
	s.clock++
	return s.clock
}

func (s *Sender) closed() bool {
	select {
	case <-s.cfg.Done:
		return true
	default:
		return false
	}
}
