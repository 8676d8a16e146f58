package jobs

import (
	"context"
	"maps"
	"math/rand/v2"
	"sync"

	"github.com/parley-mesh/parley/codec"
)

// keptQueues is the number of queues at which the unused ones are dropped.
const keptQueues = 1024

// Host is what a Sender needs of its mailbox.
type Host interface {
	// Members returns the members of group, or of names if there are any. It does not wait.
	Members(group string, names []string) Membership

	// FetchMembers waits until the Directory has fetched what Members lacks.
	FetchMembers(ctx context.Context, group string)

	// CallQueue sends one request to a member's line and waits for the answer.
	CallQueue(member string, route Route, job codec.Job, line codec.Line, terms Terms) (codec.LineAnswer, Result)

	// Probe pings a member. The Verdict is Answered if a job can reach it.
	Probe(member string) Result
}

// Terms describe how a ticket is sent.
type Terms struct {
	NoPrefetch bool // it states no round trip, so the member reserves no slot that is still taken
	Small      bool // its jobs do not use the bulk connection, so it need not wait for that to drain
}

// Membership is the members of a group at one moment.
type Membership struct {
	Members []Member         // in random order
	Err     error            // why there are none; await.ErrNotFetched: there may be more
	Overdue map[string]error // live nodes that have not said in time whether they are members
	Changed <-chan struct{}  // closed when all this may be out of date; nil: at any time
}

// Member is one instance of a member.
type Member struct {
	Name     string
	Instance uint64
}

func (m Member) name() string { return m.Name }

// Config configures a Sender. All fields are required.
type Config struct {
	Host Host
	Done <-chan struct{}   // closed when the mailbox closes
	Go   func(func()) bool // starts a goroutine that the mailbox waits for, unless it is closed
	Warn func(msg string, attrs ...any)

	// Tickets and TicketPeers bound the tickets at one member, and the members that have any.
	// Each ticket is an open call. Beyond the bounds, jobs poll.
	Tickets, TicketPeers int
}

// Sender is the queues of one node. Methods of the Sender, its Queues and its Feeds may be called concurrently.
type Sender struct {
	cfg Config

	// mu guards all queues too, since they share lines. It is not held across a call to a member.
	mu         sync.Mutex
	queues     map[Key]*Queue
	sweepAt    int    // the number of queues at which the unused ones are dropped
	clock      uint64 // orders jobs and the turns of queues
	lastTicket uint32
	waitQueues map[uint32]*waitQueue // by their present ticket and the one before
	quotas     map[string]*quota     // by member
}

// NewSender returns a Sender without queues. It ends with cfg.Done.
func NewSender(cfg Config) *Sender {
	return &Sender{
		cfg: cfg, lastTicket: rand.Uint32(),
		queues: make(map[Key]*Queue), waitQueues: make(map[uint32]*waitQueue), quotas: make(map[string]*quota),
	}
}

// Key is what jobs have in common that every member treats alike.
type Key struct {
	Group      string
	Topic      string // the user's
	Reserved   string // the reserved topic that the jobs go to; empty for a user's messages
	Kind       codec.Kind
	Unlisted   bool // the members are named by the jobs, not by the Directory
	Stored     bool // the owner records each attempt, so tickets ask further ahead
	NoPrefetch bool // tickets ask only for slots that are free
	Large      bool // the jobs exceed LargeJob; they have a separate queue so that small jobs need not wait for their transfer

	// Class, if set, stands for several topics that use the same slots at each member. Topic is any one of them.
	Class string
}

// hasTermsOf reports whether the tickets of both keys ask equally far ahead, for jobs of the same size class.
func (k *Key) hasTermsOf(other *Key) bool {
	return k.Stored == other.Stored && k.NoPrefetch == other.NoPrefetch && k.Large == other.Large
}

// Queue returns the queue for key. Its Release must follow.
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

// sweepLocked drops the unused queues once there are many. s.mu is held.
func (s *Sender) sweepLocked() {
	if len(s.queues) >= s.sweepAt {
		maps.DeleteFunc(s.queues, func(_ Key, q *Queue) bool { return q.users.Load() == 0 })
		s.sweepAt = max(keptQueues, 2*len(s.queues))
	}
}

// tickLocked returns a number that is higher than all before. s.mu is held.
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
