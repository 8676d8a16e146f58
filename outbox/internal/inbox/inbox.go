package inbox

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"log/slog"
	"math"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"go.etcd.io/bbolt"
)

// Message is a delivered message. outbox.Message documents the fields.
type Message struct {
	ID    string
	From  string
	Seq   uint64
	Topic string
	Key   string
	Put   time.Time
	Body  []byte

	Group   string
	Headers codec.Headers
	Attempt int

	WantsResult bool

	JobNumber uint64 // the number in the job ID; 0 if it is unknown
}

func newMessage(from string, stream wirefmt.OutboxStream, seq uint64, it *wirefmt.OutboxItem) Message {
	return Message{
		ID:   from + "/" + hex.EncodeToString(stream[:]) + "/" + strconv.FormatUint(seq, 10),
		From: from, Seq: seq, Topic: it.Topic, Key: it.Key, Put: it.Put, Headers: it.Headers,
		Attempt: int(min(it.Attempt, math.MaxInt32)), WantsResult: it.MaxOutput > 0, JobNumber: it.Number,
		Body: it.Body,
	}
}

// Handler handles one message. outbox.Handler documents the contract.
type Handler func(ctx context.Context, tx *Tx, m Message) error

// Inbox is the receiving side of durable delivery. The mailbox's goroutines turn batches and jobs into ops and queue
// them. A single worker goroutine runs the ops, commits their writes to the store, and then releases the replies.
type Inbox struct {
	mailbox Mailbox
	node    Node
	handler Handler
	cfg     Config
	store   *store.Store
	id      [16]byte
	log     *slog.Logger
	quiet   *ratelog.Log // rate-limited, for events that peers can cause
	counters

	name       string
	temporary  bool // the file is deleted when the Inbox closes
	runs       runs
	receipts   receiptIndex
	goroutines *await.Pool // for group jobs; bounded by their slots

	serverCheck atomic.Pointer[ServerCheck]

	mu         sync.Mutex
	closed     bool
	ended      bool // the Inbox is closed and all handlers have returned
	ops        []*op
	waiting    int            // size of the batches that are queued or being processed
	shares     map[string]int // the waiting bytes of each sender
	streams    int
	served     map[string]uint64 // by sender, serveCount when it was last served; used only by the worker
	serveCount uint64
	swept      time.Time      // time of the last search for idle streams; used only by the worker
	calls      sync.WaitGroup // running calls of Accept, startJob, Update and View

	unstored map[string][]byte // writes to outputBucket that are waiting for disk space; used only by the worker

	committing sync.Mutex // held during a commit, and while adding to views
	views      sync.Map   // set of open *view values

	wake    chan struct{}
	worker  sync.WaitGroup
	closing await.Once
}

var (
	bucketUser       = []byte(store.UserBucket) // contains the application's buckets
	bucketWatermarks = []byte("marks")          // sender, 0, stream → watermark

	keyInbox = []byte("inbox")
)

const FileName = "inbox.db"

// Open opens or creates the inbox in dir, or a temporary one if dir is empty, and reserves its topics in m.
func Open(dir string, m Mailbox, n Node, h Handler, cfg Config) (*Inbox, error) {
	node := n.Name()
	cfg.maxStreams = cmp.Or(cfg.maxStreams, maxStreams)
	cfg.maxOutputBytes = cmp.Or(cfg.maxOutputBytes, maxOutputBytes)
	b := &Inbox{
		mailbox: m, node: n, handler: h, cfg: cfg, name: node, temporary: dir == "",
		runs:       runs{active: make(map[string]*run), unreported: make(map[string]*run)},
		served:     make(map[string]uint64),
		shares:     make(map[string]int),
		wake:       make(chan struct{}, 1),
		goroutines: await.NewPool(),
	}
	b.log = cfg.Logger.With(slog.String("node", node), slog.String("service", "inbox"))
	b.quiet = ratelog.New(b.log)
	if err := b.openFile(dir); err != nil {
		return nil, err
	}
	b.worker.Go(b.work)
	if err := m.Reserve(protocol.TopicOutbox, b.Accept); err != nil {
		_ = b.stop()
		return nil, err
	}
	if err := errors.Join(b.serveRuns(), b.serveGroups()); err != nil {
		_ = b.Close()
		return nil, err
	}
	return b, nil
}

func (b *Inbox) openFile(dir string) (err error) {
	if b.store, err = openStore(dir, !b.cfg.NoSync, b.cfg.WrapError); err == nil {
		if err = b.load(b.name); err == nil {
			return nil
		}
		_ = b.store.Close()
	}
	if b.cfg.DisabledStore != nil {
		if b.store = b.cfg.DisabledStore(dir, err, b.log); b.store != nil {
			return nil
		}
	}
	return err
}

func openStore(dir string, sync bool, wrap store.Wrap) (*store.Store, error) {
	if dir != "" {
		return store.Open(dir, FileName, sync, wrap)
	}
	s, err := store.OpenTemporary(os.TempDir(), FileName, wrap)
	if fsutil.IsFull(err) {
		// Fall back to the in-memory file system that most Linux systems have.
		if s, err := store.OpenTemporary("/dev/shm", FileName, wrap); err == nil {
			return s, nil
		}
	}
	return s, err
}

func (b *Inbox) load(node string) error {
	isNew := true
	_, err := b.store.Update(func(tx *bbolt.Tx) error {
		isNew = store.Lookup(tx.Bucket(store.MetaBucket), keyInbox) == nil
		store.EnsureBucket(tx, bucketUser)
		meta := store.EnsureBucket(tx, store.MetaBucket)
		store.Must(store.CheckOwner(meta, node, b.damaged))
		if meta.Get(keyInbox) == nil {
			rand.Read(b.id[:])
			store.Must(meta.Put(keyInbox, store.AddChecksum("inbox", append(make([]byte, store.HeaderSize), b.id[:]...))))
		}
		id, err := store.VerifyChecksum("number of the inbox", "inbox", meta.Get(keyInbox), 16)
		copy(b.id[:], id)
		for k, v := range store.Pairs(store.EnsureBucket(tx, bucketWatermarks), nil) {
			if _, err := decodeWatermark(string(k), v); err != nil {
				b.damaged(err) // the sender is told later, and starts a new stream
			}
			b.streams++
		}
		b.receipts.load(tx)
		return err
	})
	if errors.Is(err, store.ErrDiskFull) && !isNew {
		return nil // an existing file needs no changes to be usable
	}
	return err
}

// Store returns the Inbox's file, so that tests with a real sender can inject faults.
func (b *Inbox) Store() *store.Store { return b.store }

func (b *Inbox) damaged(err error) {
	b.count(&b.stats.Damaged, 1)
	b.log.Error("damaged data found on disk", slog.Any("err", err))
}

func (b *Inbox) beginCall() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.closed {
		b.calls.Add(1)
	}
	return !b.closed
}

func (b *Inbox) Update(ctx context.Context, fn func(*Tx) error) error {
	return b.runUpdate(&op{update: fn, ctx: ctx})
}

func (b *Inbox) runUpdate(j *op) error {
	if b.enqueue(j) != nil {
		return store.ErrClosed
	}
	return b.wait(j)
}

func (b *Inbox) Forget(ctx context.Context, sender string) (streams int, err error) {
	err = b.Update(ctx, func(tx *Tx) error {
		streams = 0
		for k := range tx.Range(watermarkBucket, append([]byte(sender), 0)) {
			tx.top().put(watermarkBucket, string(k), nil)
			streams++
		}
		return tx.err
	})
	if err != nil {
		return 0, err
	}
	b.mu.Lock()
	b.streams -= streams
	b.mu.Unlock()
	return streams, nil
}

func (b *Inbox) Close() (err error) {
	b.closing.Do(func() {
		err = b.stop()
		b.stopServingGroups()
		b.stopServingRuns()
		_ = b.mailbox.Reserve(protocol.TopicOutbox, nil)
	})
	return err
}

func (b *Inbox) stop() error {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	await.Signal(b.wake)
	b.runs.cancelAll()
	b.runs.handlers.Wait() // the handlers may still need the worker
	b.mu.Lock()
	b.ended = true
	b.mu.Unlock()
	await.Signal(b.wake)
	b.worker.Wait()
	b.calls.Wait()
	b.goroutines.Close()
	return b.store.Close()
}
