package inbox

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"slices"
	"sync"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/fsutil"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/ratelog"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

// most returns the largest batch that the mailbox accepts, in bytes, or 0 if it does not say.
func (b *Inbox) most() uint32 {
	if b.deps.sizeLimit != nil {
		return uint32(b.deps.sizeLimit.MaxReserved())
	}
	return 0
}

// Named provides the name of an Inbox's node. *cluster.Node implements it.
type Named interface{ Name() string }

// Message is a delivered message. It is converted to outbox.Message, which documents the fields.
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
}

func newMessage(from string, stream codec.OutboxStream, seq uint64, it *codec.OutboxItem) Message {
	return Message{
		ID:   fmt.Sprintf("%s/%x/%d", from, stream[:], seq),
		From: from, Seq: seq, Topic: it.Topic, Key: it.Key, Put: it.Put, Headers: it.Headers,
		Attempt: int(min(it.Attempt, math.MaxInt32)), WantsResult: it.MaxOutput > 0,
		Body: append([]byte(nil), it.Body...), // a copy: a handler may keep it longer than the batch
	}
}

// Handler handles one message. outbox.Handler documents the contract.
type Handler func(ctx context.Context, tx *Tx, m Message) error

// Inbox is the receiving side of durable delivery. The mailbox's goroutines turn batches and jobs into ops and queue
// them. A single worker goroutine runs the ops, commits their writes to the store, and then releases the replies.
type Inbox struct {
	mailbox access.Mailbox
	deps    deps
	policy  access.Receiver
	handler Handler
	cfg     Config
	store   *store.Store
	id      [16]byte
	log     *slog.Logger
	quiet   *ratelog.Log // rate-limited, for events that peers can cause
	counters

	name string // of the node
	runs runs

	mu      sync.Mutex
	closed  bool
	ended   bool // and all handlers have returned
	ops     []*op
	waiting int            // bytes of the batches in ops, and of those with the worker
	shares  map[string]int // of these, by sender
	streams int
	served  map[string]uint64 // the latest turn of each sender; only the worker uses it
	turn    uint64
	swept   time.Time      // when streams were last forgotten; only the worker uses it
	calls   sync.WaitGroup // running calls of Accept, acceptJob, Update and View

	unstored map[string][]byte // writes to outputBucket that wait for room; only the worker uses it

	committing sync.Mutex // held during a commit, and to add to views
	views      sync.Map   // set of the open *view

	wake    chan struct{} // buffered
	worker  sync.WaitGroup
	closing await.Once
}

// op is a batch, or an Update.
type op struct {
	from    string
	batch   codec.OutboxBatch
	size    int
	arrived time.Time
	update  func(*Tx) error // not nil: it is an Update

	// Of a streamed batch. The worker sets them, and keeps such an op in its line.
	unfinished bool // its commit was due, or its handler left the worker, before its last item; batch has the rest
	parked     bool // it waits for the batch before it, or for running

	ofHandler  bool // the update is the transaction of a running handler
	noUserCode bool // the update runs none of the program's code, so it is quick
	canWait    bool // it may wait to share a commit; see store.CommitDelay
	collecting bool // the batch only gets the result of an earlier one, and begins no handler
	running    *run // set by the worker: the handler for this stream goes on without it

	stranger bool // nothing is known of the stream, and its sender may send nothing

	maxReply    int64 // in bytes; 0: the sender reads no outputs
	outputBytes int64 // of the reply

	ctx   context.Context // of its caller; once it has ended, the op is not begun
	reply codec.OutboxReply
	store.Completion
}

// Buckets of the file.
var (
	bucketUser       = []byte(store.UserBucket) // bucket of the program's buckets
	bucketWatermarks = []byte("marks")          // sender, 0, stream → watermark

	keyInbox = []byte("inbox")
)

// FileName is the name of an inbox's file in its directory.
const FileName = "inbox.db"

// Open opens or creates the inbox in dir, or a temporary one if dir is empty, and reserves its topics in m.
func Open(dir string, m access.Mailbox, n Named, h Handler, cfg Config) (*Inbox, error) {
	node := n.Name()
	cfg.maxStreams = cmp.Or(cfg.maxStreams, maxStreams)
	cfg.maxOutputBytes = cmp.Or(cfg.maxOutputBytes, maxOutputBytes)
	b := &Inbox{
		mailbox: m, deps: resolveDeps(m, n), handler: h, cfg: cfg, name: node, policy: access.ReceiverOf(n, m),
		runs:   runs{active: make(map[string]*run), unreported: make(map[string]*run)},
		served: make(map[string]uint64),
		shares: make(map[string]int),
		wake:   make(chan struct{}, 1),
	}
	b.log = cfg.Logger.With(slog.String("node", node), slog.String("service", "inbox"))
	b.quiet = ratelog.New(b.log)
	if err := b.openFile(dir); err != nil {
		return nil, err
	}
	b.worker.Go(b.work)
	if err := m.Reserve(protocol.TopicOutbox, b.Accept); err != nil {
		_ = b.end()
		return nil, err
	}
	if err := errors.Join(b.serveRuns(), b.serveGroups()); err != nil {
		_ = b.Close()
		return nil, err
	}
	return b, nil
}

// openFile opens and loads the file in dir, or gives b a disabled store if its configuration allows that.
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

// openStore opens the file in dir, or with "" a temporary one.
func openStore(dir string, sync bool, wrap store.Wrap) (*store.Store, error) {
	if dir != "" {
		return store.Open(dir, FileName, sync, wrap)
	}
	s, err := store.OpenTemporary(os.TempDir(), FileName, wrap)
	if fsutil.IsFull(err) {
		// Most Linux systems have a file system in memory there.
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
				b.damaged(err) // its sender is told, and starts a new stream
			}
			b.streams++
		}
		return err
	})
	if errors.Is(err, store.ErrDiskFull) && !isNew {
		return nil // the file has all that the Inbox needs
	}
	return err
}

// Store returns the Inbox's file, so that tests with a real sender can inject faults.
func (b *Inbox) Store() *store.Store { return b.store }

func (b *Inbox) damaged(err error) {
	b.count(&b.stats.Damaged, 1)
	b.log.Error("damaged data found on disk", slog.Any("err", err))
}

// Accept takes a batch from the mailbox and answers what became of it. If ctx ends before the worker
// has begun with the batch, it has no effect.
func (b *Inbox) Accept(ctx context.Context, from string, body []byte) ([]byte, error) {
	batch, err := codec.ParseOutboxBatch(body)
	if err != nil {
		b.count(&b.stats.Malformed, 1)
		return nil, &refusal{codec.StatusMalformed, err}
	}
	key, arrived := watermarkKey(from, batch.Stream), time.Now()
	active, unreported := b.runs.find(key)
	if active == nil && unreported == nil && b.runs.isShut() {
		return nil, &refusal{codec.StatusClosing, store.ErrClosed}
	}
	if batch.Streamed {
		active = nil // the handler is at an earlier batch, and is likely to be quick
	}
	for {
		if active != nil {
			if err := b.awaitRun(ctx, active, batch.Streamed); err != nil {
				return nil, err
			}
		}
		// After a wait the batch is out of date: its other messages may have been removed.
		j := &op{from: from, batch: batch, size: len(body) + store.RecordOverhead, arrived: arrived, collecting: active != nil}
		active, err = b.runBatch(ctx, key, j)
		switch {
		case err != nil:
			return nil, err
		case active != nil: // the worker still has j
		case j.running == nil:
			reply, err := j.encodeReply()
			b.runs.answered(ctx, key, &j.reply)
			return reply, err
		case j.reply.Last >= batch.First: // the sender learns of the earlier messages now
			return j.encodeReply()
		default:
			active = j.running
		}
	}
}

// runBatch has the worker answer j. If a handler for its stream holds up the worker, it returns that run instead.
// It rejects j if other senders hold up the worker for queryHold, since the batch would be out of date.
func (b *Inbox) runBatch(ctx context.Context, key string, j *op) (*run, error) {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	j.ctx = waiting
	if err := b.enqueue(j); err != nil {
		return nil, err
	}
	look := time.NewTicker(delivery.FirstHold)
	defer look.Stop()
	var slow *run
	for looks := 1; slow == nil && waiting.Err() == nil; looks++ {
		select {
		case <-j.Done:
			cancel()
		case <-ctx.Done():
		case <-look.C:
			await.Signal(b.wake) // a parked batch has waited long enough
			slow, _ = b.runs.find(key)
			if slow != nil && slow.hasLeft.Load() && looks == 1 {
				slow = nil // the worker answers now, and can tell of the messages before that one
			}
			if slow == nil && looks >= int(queryHold/delivery.FirstHold) && b.withdraw(j) {
				b.calls.Done()
				return nil, &refusal{codec.StatusBusy, fmt.Errorf("%w: the handler is processing messages from other senders", unicast.ErrBusy)}
			}
		}
	}
	cancel()
	switch err := b.wait(j); {
	case err == nil:
		return nil, nil
	case ctx.Err() != nil:
		return nil, err
	case slow != nil:
		return slow, nil
	default:
		return nil, &refusal{codec.StatusBusy, err}
	}
}

// enqueue queues j for the worker, and counts its caller among b.calls.
func (b *Inbox) enqueue(j *op) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended || b.closed && !j.ofHandler {
		return &refusal{codec.StatusClosing, store.ErrClosed}
	}
	// Each sender has a share, so that the others find room.
	share, maxShare := b.shares[j.from], b.cfg.MaxWaiting/4
	if j.batch.Streamed {
		maxShare = b.cfg.MaxWaiting / 2
	}
	isFull := b.waiting > 0 && b.waiting+j.size > b.cfg.MaxWaiting || share > 0 && share+j.size > maxShare
	if j.update == nil && isFull {
		b.count(&b.stats.Busy, 1)
		return &refusal{codec.StatusBusy, fmt.Errorf("%d bytes are waiting for the handler, %d of them from this node", b.waiting, share)}
	}
	j.Done = make(chan struct{})
	b.waitsLocked(j, j.size)
	b.ops = append(b.ops, j)
	b.calls.Add(1)
	if follows := len(b.ops) > 1 && b.ops[len(b.ops)-2].canWait; !j.canWait || !follows {
		await.Signal(b.wake)
	}
	return nil
}

// beginCall counts the caller among b.calls, unless the Inbox is closed.
func (b *Inbox) beginCall() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.closed {
		b.calls.Add(1)
	}
	return !b.closed
}

// waitsLocked adds bytes, which may be negative, to those that wait for the sender of j. b.mu is held.
func (b *Inbox) waitsLocked(j *op, bytes int) {
	b.waiting += bytes
	b.shares[j.from] += bytes
	if b.shares[j.from] == 0 {
		delete(b.shares, j.from)
	}
}

// Update has the worker run fn in a write transaction, and waits for the commit.
func (b *Inbox) Update(ctx context.Context, fn func(*Tx) error) error {
	return b.runUpdate(&op{update: fn, ctx: ctx})
}

func (b *Inbox) runUpdate(j *op) error {
	if b.enqueue(j) != nil {
		return store.ErrClosed
	}
	return b.wait(j)
}

// wait returns the result of a queued op, and ends its caller's count among b.calls.
func (b *Inbox) wait(j *op) error {
	defer b.calls.Done()
	return j.Wait(j.ctx, func() bool { return b.withdraw(j) })
}

// withdraw takes j out of the line, and reports whether it was there.
func (b *Inbox) withdraw(j *op) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.Index(b.ops, j)
	if i >= 0 {
		b.ops = slices.Delete(b.ops, i, i+1)
		b.waitsLocked(j, -j.size)
	}
	return i >= 0
}

// Forget deletes the watermarks of sender, and returns their number.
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

// Close cancels the handlers, waits for them, closes the file and releases the reserved topics.
func (b *Inbox) Close() (err error) {
	b.closing.Do(func() {
		err = b.end()
		b.stopServingGroups()
		b.stopServingRuns()
		_ = b.mailbox.Reserve(protocol.TopicOutbox, nil)
	})
	return err
}

// end ends the worker and closes the file.
func (b *Inbox) end() error {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	await.Signal(b.wake)
	b.runs.cancelAll()
	b.runs.handlers.Wait() // they may still need the worker
	b.mu.Lock()
	b.ended = true
	b.mu.Unlock()
	await.Signal(b.wake)
	b.worker.Wait()
	b.calls.Wait()
	return b.store.Close()
}
