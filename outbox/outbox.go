package outbox

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

// ID identifies a message in an Outbox.
type ID struct {
	Node string // the receiver: a node or a group
	Seq  uint64 // unique among that receiver's messages, but not consecutive; see the package documentation
}

// String returns the form "node2/17".
func (id ID) String() string { return id.Node + "/" + strconv.FormatUint(id.Seq, 10) }

// ParseID is the inverse of ID.String.
func ParseID(s string) (ID, error) {
	slash := strings.LastIndexByte(s, '/') // a tag value in the receiver may also contain slashes
	node, number := s[:max(slash, 0)], s[slash+1:]
	seq, err := strconv.ParseUint(number, 10, 64)
	if err != nil || seq == 0 || valid.Target(node) != nil {
		return ID{}, fmt.Errorf("outbox: %q is not a message ID; want NODE/NUMBER, such as node2/17", s)
	}
	return ID{Node: node, Seq: seq}, nil
}

// Outbox stores messages on disk until their receivers have handled them. Create one with [Open], and call
// [Outbox.Close] when done. Its methods are safe for concurrent use and honor the cancellation of their
// contexts.
type Outbox struct {
	mail    messenger
	cluster clusterNode
	storage
	name  string
	dir   string
	cfg   Config
	clock clock
	log   *slog.Logger
	quiet *ratelog.Log // rate-limited, for events that peers can cause
	counters

	ctx      context.Context // cancelled by Close, with the cause ErrClosed
	cancel   context.CancelCauseFunc
	tasks    sync.WaitGroup // all background goroutines, including deliveries
	memory   batchMemory
	ownLimit atomic.Int64 // the largest batch in bytes that sender is known to accept
	drains   atomic.Int32 // new messages are rejected while this is positive

	lastAttempt atomic.Uint64 // ID of a shared outbox's latest attempt

	delivering   context.Context // cancelled by StopDelivery or Close
	stopDelivery context.CancelFunc

	wake        chan struct{} // buffered; signaled when ops are queued or closed is set
	swept       chan struct{} // buffered; signaled when totals.expiry changes or hasTimedEntries becomes true
	rescheduled chan struct{} // buffered; signaled when totals.due changes
	jobReads    chan struct{}

	// These fields are used only by the committing goroutine.
	reclaimRounds int
	evicted       evictionCursors
	lastUnread    ID   // see findUnread
	hasHistory    bool // the file is not new, so sequence numbers for an unknown receiver must not start at 1

	mu          sync.Mutex
	closed      bool
	ops         []*op     // waiting for commitLoop; their sizes are included in reserved
	opsSince    time.Time // when ops was last empty
	flushes     int       // calls of Flush that are waiting
	queues      map[string]*queue
	tracked     map[string]func()         // see trackLocked
	online      map[string]codec.Endpoint // live nodes that run a Messenger
	acks        map[string][][16]byte     // by member, the receipts that it may discard
	unsent      map[ID]*unsentJob         // by sequence number
	unsentBytes int                       // size of the records in unsent
	totals
	unqueued unqueuedCounts
	shares   shares
	reserved int64          // bytes reserved for Puts that have not been committed yet
	changed  await.Notifier // notified after each commit

	reads     []resultRead // not yet saved, oldest first
	watched   map[ID]*watchers
	beginErr  error // the error that prevents due jobs from being queued
	lastJobID uint64

	closing await.Once

	outboxFriend
}

var (
	bucketReceivers   = []byte("receivers")        // node → state
	bucketQueues      = []byte(store.QueuesBucket) // node → bucket of store.SeqKey → record
	bucketExpiry      = []byte("expiry")           // timeKey → empty; indexes messages with a TTL
	bucketDeadLetters = []byte("aside")            // idKey → deadLetter
	bucketOrder       = []byte("order")            // increasing number → idKey of a dead letter
	bucketKeys        = []byte("keys")             // node, 0, idempotency key → keyEntry
	bucketKeyTimes    = []byte("keytimes")         // instant, key in bucketKeys → empty

	keyClock = []byte("clock")
)

func allBuckets() [][]byte {
	return [][]byte{store.MetaBucket, bucketReceivers, bucketQueues, bucketExpiry, bucketDeadLetters, bucketOrder, bucketKeys, bucketKeyTimes}
}

const fileName = "outbox.db"

// Open opens or creates the outbox in dir, verifies it, and starts delivering. The directory is bound to the
// node's name, because receivers track senders by name.
//
// Damaged records are logged and become dead letters. If the file's structure is damaged, Open keeps the file
// under another name and copies its readable contents; see Stats.Salvaged. Queued messages that are intact but
// no longer reachable in that structure become dead letters with the reason [Unknown]. A read error during
// verification is not treated as damage: Open returns the error and leaves the file unchanged.
//
// Errors:
//   - an invalid Config
//   - *StoreError wrapping ErrInUse, ErrOtherNode, a system error, or a *DamagedError if nothing is readable
func Open(dir string, mail *unicast.Messenger, node *cluster.Node, cfg Config) (*Outbox, error) {
	return open(dir, friend.Of(mail), friend.Of(node), cfg)
}

func open(dir string, mail messenger, node clusterNode, cfg Config) (*Outbox, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	o := &Outbox{
		mail: mail, cluster: node, name: node.Name(), dir: dir, cfg: cfg,
		wake:        make(chan struct{}, 1),
		swept:       make(chan struct{}, 1),
		rescheduled: make(chan struct{}, 1),
		jobReads:    make(chan struct{}, maxJobReads),
		watched:     make(map[ID]*watchers),
		queues:      make(map[string]*queue),
		tracked:     make(map[string]func()),
		acks:        make(map[string][][16]byte),
		unsent:      make(map[ID]*unsentJob),
	}
	friend.Own(&o.outboxFriend).o = o
	o.log = cfg.Logger.With(slog.String("node", o.name), slog.String("service", "outbox"))
	o.quiet = ratelog.New(o.log)
	o.ownLimit.Store(wirefmt.MaxBody)
	o.memory.account = mail.Budget().Shared(0)
	if err := o.openStorage(dir); err != nil {
		return nil, fmt.Errorf("outbox: open: %w", err)
	}
	o.ctx, o.cancel = context.WithCancelCause(context.Background())
	o.delivering, o.stopDelivery = context.WithCancel(o.ctx)
	if cfg.wired().NoDelivery {
		o.stopDelivery()
	}
	o.tasks.Go(o.commitLoop)
	o.tasks.Go(o.watchReceivers)
	o.tasks.Go(o.sweep)
	o.tasks.Go(o.schedule)
	o.resumeCancellations()
	return o, nil
}

// StopDelivery cancels in-flight deliveries and prevents new ones. Put continues to store messages, which are
// delivered when the directory is next opened. Call StopDelivery before draining the Messenger, which would
// otherwise wait for slow receivers.
func (o *Outbox) StopDelivery() { o.stopDelivery() }

// Close stops delivery and waits for writes in progress. Stored messages remain on disk. Subsequent operations
// fail with ErrClosed, and a second call to Close waits for the first to finish.
func (o *Outbox) Close() (err error) {
	o.closing.Do(func() {
		o.mu.Lock()
		o.closed = true
		for node := range o.tracked {
			o.trackLocked(node, false)
		}
		o.mu.Unlock()
		o.cancel(ErrClosed)
		await.Signal(o.wake)
		o.tasks.Wait()
		err = o.closeStorage()
	})
	return err
}

func newStream() (s wirefmt.OutboxStream) {
	rand.Read(s[:])
	return s
}
