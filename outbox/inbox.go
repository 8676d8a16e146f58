package outbox

import (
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
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

// Mailbox is the transport from which an Inbox receives batches. *unicast.Messenger implements it.
//
// A Mailbox must accept bodies of at least 1 KiB. If it has a method MaxReserved() int, that limit is reported
// to senders.
//
// A wrapper must call fn with the context it received, or one derived from it, because the context carries the
// authenticated sender. Without it, the Inbox of a secured node accepts at most what the policy allows for
// every node. A wrapper must also forward calls to Reserve with a nil fn and return their errors, because an
// Inbox uses such a call to find the policy if its [Named] has no Identity method.
type Mailbox interface {
	// Reserve routes a reserved topic to fn, which takes ownership of the body. A nil fn removes the route.
	Reserve(topic string, fn func(ctx context.Context, from string, body []byte) ([]byte, error)) error
}

// most returns the largest batch that the mailbox accepts, in bytes, or 0 if it does not say.
func (b *Inbox) most() uint32 {
	if b.deps.sizeLimit != nil {
		return uint32(b.deps.sizeLimit.MaxReserved())
	}
	return 0
}

// Named provides the name of an Inbox's node. *cluster.Node implements it.
type Named interface{ Name() string }

// Message is a delivered message.
type Message struct {
	ID    string    // unique across all nodes, and unchanged on redelivery
	From  string    // the sender; authenticated in a secured cluster
	Seq   uint64    // ID.Seq in the sender's outbox; for a job with a 19-digit ID that is sent to a node, its queue position instead
	Topic string    // as given to Put
	Key   string    // the idempotency key, if any
	Put   time.Time // when the message was stored, by the sender's clock, with millisecond precision
	Body  []byte    // owned by the handler; nil when empty

	Group   string        // the destination group, such as "@workers"; empty if the message is addressed to this node
	Headers codec.Headers // from the context passed to Put

	// Attempt is the number of failures that the sender has counted, plus one; see Options.Attempts.
	// [ErrNotNow] does not count as a failure. Attempt is 0 if the sender runs an earlier release that does
	// not report it.
	Attempt int

	WantsResult bool // whether Options.Result was set; see [Tx.SetResult]
}

func newMessage(from string, stream codec.OutboxStream, seq uint64, it *codec.OutboxItem) Message {
	return Message{
		ID:   fmt.Sprintf("%s/%x/%d", from, stream[:], seq),
		From: from, Seq: seq, Topic: it.Topic, Key: it.Key, Put: it.Put, Headers: it.Headers,
		Attempt: int(min(it.Attempt, math.MaxInt32)), WantsResult: it.MaxOutput > 0,
		Body: append([]byte(nil), it.Body...), // a copy: a handler may keep it longer than the batch
	}
}

// Handler handles the messages of an Inbox, one at a time and in order for each sender. Messages for groups
// are unordered. With InboxConfig.Concurrent, group messages and messages from different senders are handled
// in parallel.
//
// If Handle returns nil, its writes to tx are committed atomically with the record that m was handled, and m
// is acknowledged. If it returns an error, nothing is committed, and m is retried before later messages from
// the same sender. [ErrNotNow] does not count as a failure, and [ErrNever] makes m a dead letter immediately.
// A panic is recovered, logged and treated as an error.
//
// Handle is called again for the same message if the commit fails or the process dies before the commit. Side
// effects outside tx must therefore be idempotent.
//
// ctx is canceled in three cases, which context.Cause distinguishes:
//   - InboxConfig.HandleTimeout or GroupTimeout expires. The cause matches context.DeadlineExceeded.
//   - The sender removes m. The cause is [ErrRemoved].
//   - The Inbox is closed, or a shutdown is close to its deadline. The cause is [ErrClosed], and the attempt
//     does not count as a failure.
//
// ctx is also canceled if the TTL of m expires while Handle is waiting for a slot of a unicast.Limit.
//
// A slow handler delays all senders, unless it is concurrent and has not used tx yet. A handler must not call
// Update or Close on its Inbox, because they wait for the handler to return.
type Handler interface {
	Handle(ctx context.Context, tx *Tx, m Message) error
}

// HandlerFunc adapts a function to Handler.
type HandlerFunc func(ctx context.Context, tx *Tx, m Message) error

// Handle calls f.
func (f HandlerFunc) Handle(ctx context.Context, tx *Tx, m Message) error { return f(ctx, tx, m) }

// Inbox receives messages from the outboxes of other nodes and commits the effect of each exactly once. Create
// one with [OpenInbox], and call [Inbox.Close] when done. It is safe for concurrent use.
type Inbox struct {
	mailbox Mailbox
	deps    inboxDeps
	policy  access.Receiver
	handler Handler
	cfg     InboxConfig
	store   *store.Store
	id      [16]byte
	counters[InboxStats]

	name string // of the node
	runs runs

	mu      sync.Mutex
	closed  bool
	ended   bool // and all handlers have returned
	ops     []*inboxOp
	waiting int            // bytes of the batches in ops, and of those with the worker
	shares  map[string]int // of these, by sender
	streams int
	served  map[string]uint64 // the latest turn of each sender; only the worker uses it
	turn    uint64
	swept   time.Time      // when streams were last forgotten; only the worker uses it
	calls   sync.WaitGroup // running calls of accept, acceptJob, Update and View

	unstored map[string][]byte // writes to outputBucket that wait for room; only the worker uses it

	committing sync.Mutex // held during a commit, and to add to views
	views      sync.Map   // set of the open *view

	wake    chan struct{} // buffered
	worker  sync.WaitGroup
	closing await.Once
}

// inboxOp is a batch, or an Update.
type inboxOp struct {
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

const inboxFileName = "inbox.db"

// OpenInbox opens or creates the inbox in dir and starts accepting messages.
//
// If dir is empty, the Inbox uses a temporary file that is never synced and that Close removes. Messages then
// take effect once for the lifetime of the process, and their effects are not persisted.
//
// OpenInbox rejects a damaged inbox instead of repairing it, because missing data could cause messages to be
// handled twice or lost.
//
// Errors:
//   - an invalid InboxConfig
//   - *StoreError wrapping ErrInUse, ErrOtherNode, a *DamagedError or a system error
//   - the error from Mailbox.Reserve, for example if the Messenger already has an Inbox
func OpenInbox(dir string, m Mailbox, n Named, h Handler, cfg InboxConfig) (*Inbox, error) {
	node := n.Name()
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	if h == nil {
		return nil, errors.New("outbox: open inbox: no handler given")
	}
	b := &Inbox{
		mailbox: m, deps: resolveInboxDeps(m, n), handler: h, cfg: cfg, name: node, policy: access.ReceiverOf(n, m),
		runs:   runs{active: make(map[string]*run), unreported: make(map[string]*run)},
		served: make(map[string]uint64),
		shares: make(map[string]int),
		wake:   make(chan struct{}, 1),
	}
	b.openLog(cfg.Logger, node, "inbox")
	if err := b.openFile(dir); err != nil {
		return nil, fmt.Errorf("outbox: open inbox: %w", err)
	}
	b.worker.Go(b.work)
	if err := m.Reserve(protocol.TopicOutbox, b.accept); err != nil {
		_ = b.end()
		return nil, fmt.Errorf("outbox: open inbox: %w", err)
	}
	if err := errors.Join(b.serveRuns(), b.serveGroups()); err != nil {
		_ = b.Close()
		return nil, fmt.Errorf("outbox: open inbox: %w", err)
	}
	return b, nil
}

// openFile opens and loads the file in dir, or gives b a disabled store if its configuration allows that.
func (b *Inbox) openFile(dir string) (err error) {
	if b.store, err = openInboxStore(dir, !b.cfg.noSync); err == nil {
		if err = b.load(b.name); err == nil {
			return nil
		}
		_ = b.store.Close()
	}
	if b.cfg.wired().MayDisableStore {
		if b.store = disabledStore(dir, inboxFileName, err, withoutInbox, b.log); b.store != nil {
			return nil
		}
	}
	return err
}

// openInboxStore opens the file in dir, or with "" a temporary one.
func openInboxStore(dir string, sync bool) (*store.Store, error) {
	if dir != "" {
		return store.Open(dir, inboxFileName, sync, wrapStoreError)
	}
	s, err := store.OpenTemporary(os.TempDir(), inboxFileName, wrapStoreError)
	if fsutil.IsFull(err) {
		// Most Linux systems have a file system in memory there.
		if s, err := store.OpenTemporary("/dev/shm", inboxFileName, wrapStoreError); err == nil {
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
		id, err := verifyChecksum("number of the inbox", "inbox", meta.Get(keyInbox), 16)
		copy(b.id[:], id)
		for k, v := range store.Pairs(store.EnsureBucket(tx, bucketWatermarks), nil) {
			if _, err := decodeWatermark(string(k), v); err != nil {
				b.damaged(err) // its sender is told, and starts a new stream
			}
			b.streams++
		}
		return err
	})
	if errors.Is(err, ErrDiskFull) && !isNew {
		return nil // the file has all that the Inbox needs
	}
	return err
}

func (b *Inbox) damaged(err error) {
	b.count(&b.stats.Damaged, 1)
	b.log.Error("damaged data found on disk", slog.Any("err", err))
}

// refusal is an error that the mailbox answers with its status.
type refusal struct {
	status codec.Status
	err    error
}

func (r *refusal) Error() string             { return r.err.Error() }
func (r *refusal) Unwrap() error             { return r.err }
func (r *refusal) ReplyStatus() codec.Status { return r.status }

// accept takes a batch from the mailbox and answers what became of it. If ctx ends before the worker
// has begun with the batch, it has no effect.
func (b *Inbox) accept(ctx context.Context, from string, body []byte) ([]byte, error) {
	batch, err := codec.ParseOutboxBatch(body)
	if err != nil {
		b.count(&b.stats.Malformed, 1)
		return nil, &refusal{codec.StatusMalformed, err}
	}
	key, arrived := watermarkKey(from, batch.Stream), time.Now()
	active, unreported := b.runs.find(key)
	if active == nil && unreported == nil && b.runs.isShut() {
		return nil, &refusal{codec.StatusClosing, ErrClosed}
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
		j := &inboxOp{from: from, batch: batch, size: len(body) + store.RecordOverhead, arrived: arrived, collecting: active != nil}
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
func (b *Inbox) runBatch(ctx context.Context, key string, j *inboxOp) (*run, error) {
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
func (b *Inbox) enqueue(j *inboxOp) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended || b.closed && !j.ofHandler {
		return &refusal{codec.StatusClosing, ErrClosed}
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
func (b *Inbox) waitsLocked(j *inboxOp, bytes int) {
	b.waiting += bytes
	b.shares[j.from] += bytes
	if b.shares[j.from] == 0 {
		delete(b.shares, j.from)
	}
}

// Update runs fn in a write transaction and returns nil once the transaction is committed. It waits for
// messages that are being handled.
//
// Errors:
//   - the error returned by fn, in which case nothing has changed
//   - the context's error, combined with ErrUncertain if fn had started
//   - ErrClosed, *StoreError
func (b *Inbox) Update(ctx context.Context, fn func(*Tx) error) error {
	return b.runUpdate(&inboxOp{update: fn, ctx: ctx})
}

func (b *Inbox) runUpdate(j *inboxOp) error {
	if b.enqueue(j) != nil {
		return ErrClosed
	}
	return b.wait(j)
}

// wait returns the result of a queued op, and ends its caller's count among b.calls.
func (b *Inbox) wait(j *inboxOp) error {
	defer b.calls.Done()
	return j.Wait(j.ctx, func() bool { return b.withdraw(j) })
}

// withdraw takes j out of the line, and reports whether it was there.
func (b *Inbox) withdraw(j *inboxOp) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.Index(b.ops, j)
	if i >= 0 {
		b.ops = slices.Delete(b.ops, i, i+1)
		b.waitsLocked(j, -j.size)
	}
	return i >= 0
}

// Forget removes the deduplication state of a sender that has been permanently retired. If that sender does
// resend messages, they are handled again. Forget returns the number of streams removed. Its errors are the
// same as those of Update.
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

// Close rejects new batches and cancels the handler's context. It returns once the handler and all calls to
// View have returned and their effects are on disk. A second call waits for the first to finish.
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
