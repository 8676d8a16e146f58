package inbox

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

const (
	defaultSlots = 64   // slots of a concurrent handler that sets no limit
	maxResults   = 4096 // results of unsuccessful attempts that a member remembers
	maxEvicted   = 4096 // size limit of groupMember.evicted; once it is reached, all senders count as evicted
)

var (
	errNoFreeSlot    = errors.New(wiretext.NoFreeSlot)
	errOtherInstance = errors.New("the worker has restarted since the job was assigned")
	errStaleAttempt  = errors.New("the job arrived too long after it was assigned")
)

var resultNotAccepted = codec.OutboxResult{State: codec.AttemptNotBegun, Text: "it did not accept the message"}

// groupMember is the part of an Inbox that handles messages for groups.
//
// A handled message leaves a receipt on disk. All other results are kept only in memory. That is safe because a job is
// addressed to one instance, so a late copy cannot run after a restart.
type groupMember struct {
	*Inbox
	limits   groupMailbox
	instance uint64
	slots    *unicast.Slots // used if the handler has no slots for the topic
	reopened bool           // an earlier Inbox of this instance may have started jobs

	isolation *isolation
	fence     *fence

	unsynced  atomic.Int64 // size of the jobs whose receipts are not on disk yet
	diskFails atomic.Bool  // the last receipt could not be stored

	attempts sync.Mutex
	running  map[string]*activeJob // by receiptKey
	results  map[attemptKey]codec.OutboxResult
	order    map[resultClass][]attemptKey // keys of results, oldest first
	evicted  map[string]bool              // senders that have had a result or receipt evicted; see mayHaveForgotten
}

type activeJob struct {
	done    chan struct{}
	queried bool // the sender has queried the result, so it no longer waits for the original call
}

type attemptKey struct {
	from    string
	attempt uint64
}

// resultClass groups results for eviction. Attempts that a query has closed form a separate class, so that a burst of
// failures cannot evict them. The job of an evicted attempt could still start.
type resultClass struct {
	from          string
	closedByQuery bool
}

func newGroupMember(b *Inbox, limits groupMailbox, instance uint64) *groupMember {
	fence, reopened := fenceOf(b.name, instance)
	return &groupMember{
		Inbox: b, limits: limits, instance: instance, slots: unicast.NewSlots(1), isolation: newIsolation(b.cfg.Isolator),
		running: make(map[string]*activeJob), results: make(map[attemptKey]codec.OutboxResult),
		order: make(map[resultClass][]attemptKey), evicted: make(map[string]bool), fence: fence, reopened: reopened,
	}
}

func (b *Inbox) serveGroups() error {
	limits, node := b.deps.groups, b.deps.node
	if limits == nil || node == nil {
		return nil
	}
	m := newGroupMember(b, limits, node.Instance())
	if b.cfg.Concurrent {
		m.slots.Resize(defaultSlots)
	}
	err := b.mailbox.Reserve(protocol.TopicOutboxServed, func(context.Context, string, []byte) ([]byte, error) {
		return nil, &refusal{codec.StatusNoHandler, unicast.ErrNoListener}
	})
	m.reopened = m.reopened || err != nil
	limits.ReserveSlots(protocol.TopicOutboxJob, m)
	return errors.Join(b.mailbox.Reserve(protocol.TopicOutboxResult, m.answerQuery), b.mailbox.Reserve(protocol.TopicOutboxJob, m.acceptJob))
}

func (b *Inbox) stopServingGroups() {
	if limits := b.deps.groups; limits != nil {
		_ = b.mailbox.Reserve(protocol.TopicOutboxJob, nil)
		_ = b.mailbox.Reserve(protocol.TopicOutboxResult, nil)
		limits.ReserveSlots(protocol.TopicOutboxJob, nil)
	}
}

func (m *groupMember) Slots(group, topic string) *unicast.Slots {
	if m.isolation.workers.IsReserved(group, topic) {
		return m.isolation.noSlots
	}
	if s := m.limits.Slots(group, topic); s != nil && m.cfg.Concurrent {
		return s
	}
	return m.slots
}

// acceptJob handles a group job in the slot that the mailbox has acquired for it. It continues after ctx is done,
// because the sender will query the result.
func (m *groupMember) acceptJob(ctx context.Context, peer string, body []byte) ([]byte, error) {
	src, body, err := m.cutSource(ctx, peer, body)
	if err != nil {
		return nil, err
	}
	from := src.sender
	j, err := codec.ParseOutboxJob(body)
	if err == nil && (j.Item == nil || wiring.OriginOf(ctx).Group == "") {
		err = errors.New("a job needs a message and a group")
	}
	if err != nil {
		m.count(&m.stats.Malformed, 1)
		return nil, &refusal{codec.StatusMalformed, err}
	}
	if err := m.checkJobPolicy(ctx, src, j.Item); err != nil {
		return nil, err
	}
	if src.isShared() && j.Instance != 0 && j.Instance != m.instance {
		// A deposed leader can send a job that its successor has already delivered. Only the instance that the job was
		// assigned to can detect that, so reject the job here. A current leader will reassign it.
		return nil, &refusal{codec.StatusBusy, errOtherInstance}
	}
	if !m.beginCall() {
		return nil, &refusal{codec.StatusClosing, store.ErrClosed}
	}
	defer m.calls.Done()
	result := codec.OutboxResult{State: codec.AttemptPending}
	var busy, queried bool
	if m.begin(from, &j) {
		result, busy = m.handle(ctx, src, &j)
		queried = m.end(from, &j, result)
	} else if m.fence.state(attemptKey{from, j.Attempt}) == attemptStale {
		return nil, &refusal{codec.StatusBusy, errStaleAttempt} // a current leader will reassign the job
	}
	if result.State == codec.AttemptLost && result.Note != codec.NoteStopped && !delivery.IsUnreported(result.Text) {
		result.State = codec.AttemptPending // a failed commit may still have reached the disk, so make the sender query
	}
	if result.State != codec.AttemptPending && !queried {
		m.runs.markReported(ctx, receiptKey(from, j.ID))
	}
	switch result.State {
	case codec.AttemptFailed: // reply with an error, so that senders back off from a member that keeps failing
		if result.Note == codec.NoteNever {
			break // the message is at fault, not the member
		}
		return nil, &refusal{codec.StatusHandlerError, errors.New(result.Text)}
	case codec.AttemptNotBegun: // the sender tries the other members, and then backs off
		if result.Pause > 0 {
			break // the delay applies to all members
		}
		if busy {
			return nil, &refusal{codec.StatusBusy, errNoFreeSlot}
		}
		return nil, &refusal{codec.StatusNoHandler, errors.New(result.Text)}
	}
	return result.Append(nil), nil
}

// begin registers a job, after which the caller must call end. It returns false if the message is already being
// handled, or if this attempt has already finished or been closed by a query.
func (m *groupMember) begin(from string, j *codec.OutboxJob) bool {
	key := receiptKey(from, j.ID)
	m.attempts.Lock()
	defer m.attempts.Unlock()
	attempt := attemptKey{from, j.Attempt}
	_, closed := m.results[attempt]
	if closed || m.fence.state(attempt) != attemptOpen || m.running[key] != nil {
		m.count(&m.stats.Duplicates, 1)
		return false
	}
	m.running[key] = &activeJob{done: make(chan struct{})}
	return true
}

func (m *groupMember) end(from string, j *codec.OutboxJob, result codec.OutboxResult) (queried bool) {
	key := receiptKey(from, j.ID)
	m.attempts.Lock()
	defer m.attempts.Unlock()
	if result.State == codec.AttemptFailed || result.State == codec.AttemptLost || result.Pause > 0 {
		m.rememberLocked(attemptKey{from, j.Attempt}, result, false)
	}
	active := m.running[key]
	delete(m.running, key)
	close(active.done)
	return active.queried
}

// m.attempts is held.
func (m *groupMember) rememberLocked(attempt attemptKey, result codec.OutboxResult, closedByQuery bool) {
	if len(m.results) == maxResults {
		m.evictResultLocked()
	}
	result.Text = fmt.Sprintf("%.*s", delivery.MaxFailText, result.Text)
	m.results[attempt] = result
	class := resultClass{attempt.from, closedByQuery}
	m.order[class] = append(m.order[class], attempt)
}

// m.attempts is held.
func (m *groupMember) evictResultLocked() {
	var most []attemptKey
	var largest resultClass
	for class, keys := range m.order {
		if len(keys) > len(most) {
			largest, most = class, keys
		}
	}
	oldest := most[0]
	delete(m.results, oldest)
	m.order[largest] = most[1:]
	if len(most) == 1 {
		delete(m.order, largest)
	}
	m.noteEvictionLocked(oldest.from)
}

// m.attempts is held.
func (m *groupMember) noteEvictionLocked(sender string) {
	if len(m.evicted) < maxEvicted {
		m.evicted[sender] = true
	}
}

// handle runs the handler, and commits its writes together with the receipt. busy is true if the handler turned out
// to have no free slot for the message.
func (m *groupMember) handle(call context.Context, src source, j *codec.OutboxJob) (result codec.OutboxResult, busy bool) {
	sent, from, it := wiring.SentAt(call), src.sender, j.Item
	switch found, err := m.hasReceipt(from, j.ID); {
	case err != nil:
		return codec.OutboxResult{State: codec.AttemptNotBegun, Text: err.Error()}, false
	case found: // reply "pending", so that the sender queries, which waits for the receipt's sync
		m.count(&m.stats.Duplicates, 1)
		return codec.OutboxResult{State: codec.AttemptPending}, false
	}
	tx := m.deferredTx()
	r := &run{key: receiptKey(from, j.ID), from: src.peer, topic: it.Topic, seq: j.Seq, job: &attemptKey{from, j.Attempt}, expires: expiryOf(it, sent)}
	var err error
	switch {
	case !m.cfg.Concurrent && !tx.usable(): // usable blocks until the worker is available
		err = errInboxClosing
	case it.TTL > 0 && time.Since(sent) >= it.TTL:
		m.count(&m.stats.Expired, 1)
		err = errExpired
	default:
		err = m.beginRun(call, r)
	}
	if err != nil {
		tx.rollback()
		return codec.OutboxResult{State: codec.AttemptNotBegun, Text: err.Error()}, false
	}
	msg := newMessage(delivery.OriginName(src.origin), j.ID, j.Seq, it)
	msg.Group, msg.JobNumber = wiring.OriginOf(call).Group, j.Seq
	var handlerErr error
	var out *codec.OutboxOutput // not stored in r, because r may be kept for a long time
	handle := func(tx *Tx) error { return m.runJob(r, tx, msg, j) }
	goWithTx(&tx.Tx, handle, func(err error) { // tracked by runs.handlers; a shutdown may abandon the run before the handler returns
		handlerErr = err
		out = m.outputFor(0, it.MaxOutput, tx.result)
		m.finishRun(r, m.commitJob(r, tx, j, out, handlerErr))
	})
	<-r.done
	if r.result == resultHandled {
		return codec.OutboxResult{State: codec.AttemptHandled, Output: out}, false
	}
	return r.result, r.result.State == codec.AttemptNotBegun && errors.Is(handlerErr, unicast.ErrBusy)
}

func (m *groupMember) commitJob(r *run, tx *deferredTx, j *codec.OutboxJob, out *codec.OutboxOutput, err error) codec.OutboxResult {
	defer tx.rollback()
	if err != nil {
		return m.resultOf(r, err)
	}
	if !m.runs.claimCommit(r) {
		return resultStopped
	}
	if err := m.commitReceipt(r, tx, j, out); err != nil {
		return notStored(err)
	}
	m.count(&m.stats.Handled, 1)
	return resultHandled
}

func (m *groupMember) answerQuery(ctx context.Context, peer string, body []byte) ([]byte, error) {
	src, body, err := m.cutSource(ctx, peer, body)
	if err != nil {
		return nil, err
	}
	from := src.sender
	j, err := codec.ParseOutboxJob(body)
	if err != nil {
		m.count(&m.stats.Malformed, 1)
		return nil, &refusal{codec.StatusMalformed, err}
	}
	if !m.allowsSome(ctx) {
		return nil, &refusal{codec.StatusForbidden, unicast.ErrForbidden}
	}
	ctx, cancel := context.WithTimeout(ctx, queryHold)
	defer cancel()
	pending := codec.OutboxResult{State: codec.AttemptPending}.Append(nil)
	result, running := m.closeAttempt(from, &j)
	for running != nil {
		select {
		case <-running:
		case <-ctx.Done():
			return pending, nil // shows the sender that this member is alive
		}
		result, running = m.closeAttempt(from, &j)
	}
	key := receiptKey(from, j.ID)
	var found, stopped bool
	var output []byte
	if result.Note != codec.NoteStopped { // skip the lookup after a shutdown, because the handler may still be blocking writes
		err = m.Update(ctx, func(tx *Tx) error { // use Update, so that the values read are known to be synced
			found = tx.Get(receiptBucket, []byte(key)) != nil
			output = tx.Get(outputBucket, []byte(outputKey(key, 0)))
			stopped = tx.Get(stoppedBucket, []byte(stoppedKey(attemptKey{from, j.Attempt}))) != nil
			return nil
		})
	}
	switch {
	case ctx.Err() != nil:
		return pending, nil
	case err != nil:
		return nil, err
	case found:
		result = resultHandled
		result.Output = limitOutput(m.decodeOutput(key, 0, output), m.maxAnswer()-delivery.AnswerOverhead)
	case stopped:
		result = resultStopped
	case result == resultNotAccepted && m.mayHaveForgotten(from): // check after the lookup, since an eviction can happen at any time
		result = codec.OutboxResult{State: codec.AttemptLost, Text: "it has no record of the message"}
	}
	m.runs.markReported(ctx, key)
	result.Most = m.maxBatchSize()
	return result.Append(nil), nil
}

// mayHaveForgotten reports whether a job of sender may have started although it has neither a result nor a receipt.
func (m *groupMember) mayHaveForgotten(sender string) bool {
	m.attempts.Lock()
	defer m.attempts.Unlock()
	return m.reopened || m.evicted[sender] || len(m.evicted) == maxEvicted
}

// closeAttempt returns the result of an attempt that has no receipt, and prevents its job from starting later. If the
// message is still being handled, it instead returns a channel to wait on.
func (m *groupMember) closeAttempt(from string, j *codec.OutboxJob) (codec.OutboxResult, <-chan struct{}) {
	m.attempts.Lock()
	defer m.attempts.Unlock()
	attempt := attemptKey{from, j.Attempt}
	result, known := m.results[attempt]
	switch running := m.running[receiptKey(from, j.ID)]; {
	case running != nil:
		running.queried = true
		return result, running.done
	case known:
		return result, nil
	case j.Instance != m.instance:
		result = codec.OutboxResult{State: codec.AttemptLost, Text: "it restarted and has no record of the message"}
	default:
		result = resultNotAccepted
	}
	m.rememberLocked(attempt, result, true)
	m.fence.close(attempt)
	return result, nil
}
