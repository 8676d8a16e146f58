package inbox

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/unicast"
)

const (
	defaultSlots = 64   // slots of a concurrent handler that sets no limit
	maxResults   = 4096 // results of unsuccessful attempts that a member remembers
	maxEvicted   = 4096 // size limit of groupMember.evicted; once it is reached, all senders count as evicted
)

var resultNotAccepted = wirefmt.OutboxResult{State: wirefmt.AttemptNotBegun, Text: "it did not accept the message"}

// groupMember is the part of an Inbox that handles messages for groups.
//
// A handled message leaves a receipt on disk. All other results are kept only in memory. That is safe because a job is
// addressed to one instance, so a late copy cannot run after a restart.
type groupMember struct {
	*Inbox
	instance uint64
	slots    *unicast.Slots // used if the handler has no slots for the topic
	reopened bool           // an earlier Inbox of this instance may have started jobs

	isolation *isolation
	fence     *fence

	unsynced  atomic.Int64 // size of the jobs whose receipts are not on disk yet
	diskFails atomic.Bool  // the last receipt could not be stored

	attempts sync.Mutex
	running  map[string]chan struct{} // by receiptKey; nil until the sender queries the job, and closed when it ends
	results  map[attemptKey]wirefmt.OutboxResult
	order    map[resultClass][]attemptKey // keys of results, oldest first
	evicted  map[string]bool              // senders that have had a result or receipt evicted; see mayHaveForgotten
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

func newGroupMember(b *Inbox, instance uint64) *groupMember {
	fence, reopened := fenceOf(b.name, instance)
	return &groupMember{
		Inbox: b, instance: instance, slots: unicast.NewSlots(1), isolation: newIsolation(b.cfg.Isolator),
		running: make(map[string]chan struct{}), results: make(map[attemptKey]wirefmt.OutboxResult),
		order: make(map[resultClass][]attemptKey), evicted: make(map[string]bool), fence: fence, reopened: reopened,
	}
}

func (b *Inbox) serveGroups() error {
	m := newGroupMember(b, b.node.Instance())
	if b.cfg.Concurrent {
		m.slots.Resize(defaultSlots)
	}
	err := b.mailbox.Reserve(protocol.TopicOutboxServed, func(context.Context, string, []byte) ([]byte, error) {
		return nil, &refusal{wirefmt.StatusNoHandler, unicast.ErrNoListener}
	})
	m.reopened = m.reopened || err != nil
	b.mailbox.ReserveSlots(protocol.TopicOutboxJob, m, m.startJob)
	return errors.Join(b.mailbox.Reserve(protocol.TopicOutboxResult, m.answerQuery), b.mailbox.Reserve(protocol.TopicOutboxJob, m.acceptJob))
}

func (b *Inbox) stopServingGroups() {
	_ = b.mailbox.Reserve(protocol.TopicOutboxJob, nil)
	_ = b.mailbox.Reserve(protocol.TopicOutboxResult, nil)
	b.mailbox.ReserveSlots(protocol.TopicOutboxJob, nil, nil)
}

func (m *groupMember) Slots(group, topic string) *unicast.Slots {
	if m.isolation.workers.IsReserved(group, topic) {
		return m.isolation.noSlots
	}
	if s := m.mailbox.Slots(group, topic); s != nil && m.cfg.Concurrent {
		return s
	}
	return m.slots
}

// begin registers a job, after which the caller must call end. It returns false if the message is already being
// handled, or if this attempt has already finished or been closed by a query.
func (m *groupMember) begin(from string, j *wirefmt.OutboxJob) bool {
	key := receiptKey(from, j.ID)
	m.attempts.Lock()
	defer m.attempts.Unlock()
	attempt := attemptKey{from, j.Attempt}
	_, closed := m.results[attempt]
	_, isRunning := m.running[key]
	if closed || isRunning || m.fence.state(attempt) != attemptOpen {
		m.count(&m.stats.Duplicates, 1)
		return false
	}
	m.running[key] = nil
	return true
}

// end unregisters a job. If it has been queried, its sender no longer waits for the original call.
func (m *groupMember) end(from string, j *wirefmt.OutboxJob, result wirefmt.OutboxResult) (queried bool) {
	key := receiptKey(from, j.ID)
	m.attempts.Lock()
	defer m.attempts.Unlock()
	if result.State == wirefmt.AttemptFailed || result.State == wirefmt.AttemptLost || result.Pause > 0 {
		m.rememberLocked(attemptKey{from, j.Attempt}, result, false)
	}
	done := m.running[key]
	delete(m.running, key)
	if done != nil {
		close(done)
	}
	return done != nil
}

// m.attempts is held.
func (m *groupMember) rememberLocked(attempt attemptKey, result wirefmt.OutboxResult, closedByQuery bool) {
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

func (m *groupMember) answerQuery(ctx context.Context, peer string, body []byte) ([]byte, error) {
	src, body, err := m.cutSource(ctx, peer, body)
	if err != nil {
		return nil, err
	}
	from := src.sender
	j, err := wirefmt.ParseOutboxJob(body)
	if err != nil {
		m.count(&m.stats.Malformed, 1)
		return nil, &refusal{wirefmt.StatusMalformed, err}
	}
	if !m.mailbox.AllowsSome(ctx, "outbox") {
		return nil, &refusal{wirefmt.StatusForbidden, unicast.ErrForbidden}
	}
	ctx, cancel := context.WithTimeout(ctx, queryHold)
	defer cancel()
	pending := wirefmt.OutboxResult{State: wirefmt.AttemptPending}.Append(nil)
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
	if result.Note != wirefmt.NoteStopped { // skip the lookup after a shutdown, because the handler may still be blocking writes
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
		result = wirefmt.OutboxResult{State: wirefmt.AttemptLost, Text: "it has no record of the message"}
	}
	m.runs.markReported(ctx, key)
	result.Most = uint32(m.mailbox.MaxReserved())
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
func (m *groupMember) closeAttempt(from string, j *wirefmt.OutboxJob) (wirefmt.OutboxResult, <-chan struct{}) {
	m.attempts.Lock()
	defer m.attempts.Unlock()
	attempt := attemptKey{from, j.Attempt}
	result, known := m.results[attempt]
	key := receiptKey(from, j.ID)
	switch done, isRunning := m.running[key]; {
	case isRunning:
		if done == nil {
			m.running[key] = make(chan struct{})
		}
		return result, m.running[key]
	case known:
		return result, nil
	case j.Instance != m.instance:
		result = wirefmt.OutboxResult{State: wirefmt.AttemptLost, Text: "it restarted and has no record of the message"}
	default:
		result = resultNotAccepted
	}
	m.rememberLocked(attempt, result, true)
	m.fence.close(attempt)
	return result, nil
}
