package outbox

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/kv"
)

// Entry describes a queued message, a delayed message or a dead letter.
type Entry struct {
	ID     ID            // the receiver and the sequence number
	Topic  string        // as given to Put
	Key    string        // the idempotency key, if any
	Size   int           // the body size in bytes
	Put    time.Time     // when the message was stored, by the system clock
	TTL    time.Duration // the time to live; 0 means unlimited
	Left   time.Duration // the remaining TTL; 0 if it has expired or is unlimited
	Body   []byte        // set only by Show
	Reason Reason        // why the message is a dead letter; 0 if it is still waiting
	When   time.Time     // when the message became a dead letter, or when the Job finished
	Text   string        // the last error, or "behind ID: " followed by the error of the message that blocks this one

	// Attempts is the number of handler errors so far. For a message without Options.Result, At or Attempts, it is
	// reported only while the message is queued.
	Attempts     int
	MaybeHandled bool   // whether a handler may have run without reporting its outcome
	Member       string // the group member to which the message is assigned, until that member responds

	Running   time.Time // when the handler started; zero if it is not running or the receiver does not respond
	Behind    ID        // the message that blocks this one, if Text refers to it
	Cancelled bool      // set by Remove if the receiver canceled the context of the running handler

	At          time.Time // when the delay expires; zero if the message is not currently delayed
	MaxAttempts int       // Options.Attempts
	WantsResult bool      // Options.Result

	origin string
}

func (o *Outbox) entryOf(tx kv.Tx, m *located) Entry {
	switch m.location {
	case inDeadLetters:
		return o.deadLetterEntry(tx, m.ID, &m.letter)
	case inDelayed:
		return o.delayedEntry(tx, m.stored)
	}
	return o.entry(tx, m.stored)
}

func (o *Outbox) delayedEntry(tx kv.Tx, s stored) Entry {
	r, err := s.decode()
	e, a := o.describe(s.ID, &r), readAssignment(tx, s.ID)
	if err != nil {
		e.Text = err.Error()
		return e
	}
	e.At = time.UnixMilli(r.begin)
	e.Attempts, e.MaybeHandled, e.Text = int(a.failures), a.maybeHandled(), a.text
	if r.ttl > 0 && r.expires == 0 {
		e.Left = max(time.Until(e.At.Add(r.ttl)), 0)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.beginErr != nil && e.At.Before(time.Now()) {
		e.Text = "it is due, but cannot be queued: " + o.beginErr.Error()
	}
	return e
}

func (o *Outbox) entry(tx kv.Tx, s stored) Entry {
	r, err := s.decode()
	id, e := s.ID, o.describe(s.jobID(), &r)
	if err != nil {
		e.Text = err.Error()
		return e
	}
	if protocol.IsGroup(id.Node) {
		o.describeAttempt(&e, id, readAssignment(tx, id))
		return e
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	q := o.queues[id.Node]
	if q == nil {
		return e
	}
	e.MaybeHandled = id.Seq <= q.state.offered || readAssignment(tx, id).maybeHandled()
	head, problem := ID{id.Node, q.state.acked + 1}, q.problem
	if q.handling.seq != 0 {
		head.Seq, problem = q.handling.seq, "it is running"
		if q.handling.since.IsZero() {
			problem = "it is waiting for a free slot"
		}
	}
	if id.Seq == q.handling.seq {
		e.Running = q.handling.since
	}
	if id.Seq == q.paused.seq {
		e.At = q.paused.until
	}
	switch {
	case id.Seq == q.state.failed:
		e.Attempts, e.Text = int(q.state.attempts&^attemptsNever), q.state.text
	case !e.Running.IsZero():
	case id == head:
		e.Text = problem
	case problem == "" || id.Seq < head.Seq:
	case q.handling.seq == 0 && queued(tx, head).value == nil: // the head was removed, and the receiver has not responded since
		e.Text = problem
	default:
		e.Behind = queued(tx, head).jobID()
		e.Text = fmt.Sprintf("behind %v: %s", e.Behind, problem)
	}
	return e
}

func (o *Outbox) deadLetterEntry(tx kv.Tx, id ID, a *deadLetter) Entry {
	r, err := decodeRecord(id, a.value)
	e := o.describe(jobIDOf(id, a.value), &r)
	e.Reason, e.When, e.Text = a.reason, a.when, a.text
	history := readAssignment(tx, id)
	e.Attempts = int(history.failures)
	e.MaybeHandled = err != nil || history.maybeHandled() || a.reason == Damaged || a.reason == Unknown
	return e
}

func (o *Outbox) describe(id ID, r *record) Entry {
	e := Entry{ID: id, Topic: r.topic, Key: r.key, Size: len(r.body), Put: r.put, TTL: r.ttl, MaxAttempts: int(r.attempts), WantsResult: r.result}
	e.origin = r.origin
	if r.expires > 0 {
		e.Left = max(r.expires.sub(o.clock.now()), 0)
	}
	return e
}

func (o *Outbox) describeAttempt(e *Entry, seqID ID, a assignment) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if u := o.unsent[seqID]; u != nil && u.to.attempt == a.attempt { // the current change may have replaced it
		a = assignment{}
	}
	e.Member, e.Attempts = a.member, int(a.failures)
	e.MaybeHandled = a.member != "" || a.maybeHandled()
	switch q, t := o.queues[e.ID.Node], o.taskOfLocked(seqID); {
	case a.member != "" && t != nil:
		e.Text = t.problem
		if t.isRunningLocked() {
			e.Running = t.since
		}
	case a.crashes.needsIsolation():
		e.Text = "waiting to run in isolation after a crash"
		if a.text != "" {
			e.Text += "; " + a.text
		}
	case a.text != "":
		e.Text = a.text
	case q != nil && q.pool != nil:
		e.Text = q.pool.whyWaitingLocked(e.Topic)
	}
}

const listChunk = 256

// List returns up to limit queued messages, delayed messages and dead letters, without their bodies. Entries are sorted
// by receiver and sequence number, and only IDs greater than after are listed. If node is not empty, only that
// receiver's messages are listed.
//
// Errors: ErrClosed, *StoreError.
func (o *Outbox) List(node string, after ID, limit int) ([]Entry, error) {
	o.hurry()
	from := ID{Node: node}
	if after.Node >= node && after != (ID{}) {
		from = after.successor()
	}
	var all []Entry
	for more := true; more && len(all) < limit; {
		err := o.view(func(tx kv.Tx) error {
			keys := firstListed(node, append(messagesBySeq(tx, from), jobIDs(tx, bucketDelayed, from), jobIDs(tx, bucketJobIndex, from)))
			more = len(keys) == listChunk
			for _, k := range keys {
				from = k.key.successor()
				if k.key != k.jobID || len(all) == limit { // a message with a separate job ID is listed under that ID instead
					continue
				}
				if m := locate(tx, k.jobID); m.location != nowhere {
					all = append(all, o.entryOf(tx, &m))
				}
			}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("outbox: list: %w", err)
		}
	}
	return all, nil
}

// DeadLetters returns an iterator over the dead letters for node, or for all receivers if node is empty,
// without their bodies. It does not read other messages. Entries are sorted by receiver, then by their
// original queue order.
//
// Iteration stops after an error: ErrClosed or *StoreError.
func (o *Outbox) DeadLetters(node string) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		var cursor ID
		for {
			page, next, err := o.deadLetterPage(node, cursor)
			if err != nil {
				yield(Entry{}, err)
				return
			}
			for _, e := range page {
				if !yield(e, nil) {
					return
				}
			}
			if next == (ID{}) {
				return
			}
			cursor = next
		}
	}
}

func (o *Outbox) deadLetterPage(node string, cursor ID) (page []Entry, next ID, err error) {
	err = o.view(func(tx kv.Tx) error {
		keys := firstListed(node, deadLettersBySeq(tx, cmp.Or(cursor, ID{Node: node})))
		if len(keys) == listChunk {
			next = keys[listChunk-1].key.successor()
		}
		for _, k := range keys {
			if a, _, err := findDeadLetter(tx, k.key); err == nil {
				page = append(page, o.deadLetterEntry(tx, k.key, &a))
			}
		}
		return nil
	})
	if err != nil {
		return nil, ID{}, fmt.Errorf("outbox: dead letters: %w", err)
	}
	return page, next, nil
}

func (id ID) successor() ID {
	if id.Seq == math.MaxUint64 {
		return ID{Node: id.Node + "\x01"}
	}
	return ID{id.Node, id.Seq + 1}
}

// listed pairs the ID under which a message is stored with its job ID.
type listed struct{ key, jobID ID }

// firstListed merges sorted iterators of keys and job IDs, and returns the first listChunk entries.
func firstListed(node string, parts []iter.Seq2[ID, ID]) (all []listed) {
	for _, part := range parts {
		end := len(all) + listChunk
		for key, jobID := range part {
			if node != "" && key.Node != node || len(all) == end {
				break
			}
			all = append(all, listed{key, jobID})
		}
	}
	slices.SortFunc(all, func(a, b listed) int {
		return cmp.Or(cmp.Compare(a.key.Node, b.key.Node), cmp.Compare(a.key.Seq, b.key.Seq))
	})
	return all[:min(len(all), listChunk)]
}

// jobIDs returns an iterator for firstListed over a bucket whose keys start with the idKey of a job ID.
func jobIDs(tx kv.Tx, bucket []byte, from ID) iter.Seq2[ID, ID] {
	return func(yield func(key, jobID ID) bool) {
		for k := range tx.Bucket(bucket).Pairs(idKey(from)) {
			id, ok := parseIDKey(k[:min(bytes.IndexByte(k, 0)+9, len(k))])
			if ok && !yield(id, id) {
				return
			}
		}
	}
}

// Show returns a message with its body. For a damaged record it returns a partial Entry and a
// *DamagedError.
//
// Other errors: ErrNotFound, ErrClosed, *StoreError.
func (o *Outbox) Show(id ID) (Entry, error) {
	o.hurry()
	var e Entry
	err := o.view(func(tx kv.Tx) error {
		m := locate(tx, id)
		if m.location == nowhere {
			return ErrNotFound
		}
		e = o.entryOf(tx, &m)
		r, err := m.decode()
		e.Body = bytes.Clone(r.body)
		return err
	})
	if errors.Is(err, ErrNotFound) {
		err = ErrNotFound // unwrap it, because it is not a storage error
	}
	if err != nil {
		return e, fmt.Errorf("outbox: show %v: %w", id, err)
	}
	return e, nil
}
