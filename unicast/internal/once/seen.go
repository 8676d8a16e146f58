// Package once records which messages have arrived and how they were answered, so that each is handled at most once.
// It does no I/O.
package once

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/lru"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// A receiver remembers the last 32,768 IDs from each of 32,768 sender instances. A sender's pushes and each of its
// bulk connections count as separate senders. The receiver also remembers the last 512 pushes that arrived too late
// for their window.
//
// Excluding answers, a sender costs 1.3 KiB at first, and 10 KiB once its window is full. Eviction starts with the node
// names that have the most instances, oldest instance first. A node that restarts often therefore evicts only its own
// entries.
const (
	seenSenders = 1 << 15 // instances that are remembered
	seenWindow  = 1 << 15 // sequence numbers per instance; an older retry is not handled, and its outcome is unknown
	seenLate    = 512
)

// PushSeq is the bit that is set in the sequence numbers of pushes. Pushes have a separate number space, so that a
// burst of them cannot move a call out of the receiver's window.
const PushSeq = 1 << 63

// BulkSeq returns the sequence number of call n on a bulk connection. lane, from 0 to 7, identifies the connection.
// Each lane has a separate number space, so that faster connections cannot move a slow call out of the receiver's
// window.
func BulkSeq(lane uint8, n uint64) uint64 { return 1<<63 | uint64(lane)<<60 | n&(1<<60-1) }

// Seen records recent messages, so that none reaches the handler twice, and their answers, so that a duplicate gets
// the same answer. These are the completion records of RIFL (Lee et al., 2015), limited in number and size.
//
// The at-most-once guarantee does not depend on those limits. A message that is older than the window, or a duplicate
// whose answer was evicted, is not handled and gets StatusForgotten.
type Seen struct {
	shards [64]shard
	bytes  atomic.Int64 // total size of the cached answers
	limit  int          // overrides seenSenders in tests

	mu      sync.Mutex
	senders map[windowKey]*window
	opened  time.Time            // messages before this time went to an earlier Messenger of this node
	gone    map[string]time.Time // by sender name, the last use of any evicted window
	others  time.Time            // last use of any evicted window whose sender is not in the gone map
	late    lru.Map[lateKey, struct{}]

	Reopened bool                     // an earlier Messenger of this instance may have handled messages
	contacts lru.Map[string, Contact] // keyed by sender name
}

// A shard holds the lock for a subset of the windows, selected by instance ID.
type shard struct {
	latest atomic.Pointer[window] // the most recently used window, which avoids a lookup in Seen.senders

	mu sync.Mutex // also guards the shard's windows
}

// A window records which of a sender's recent sequence numbers have been seen, in a sliding bitmap as in RFC 6479. It
// also holds the results of those messages.
type window struct {
	key  windowKey
	used time.Time // when the window was last replaced in shard.latest; guarded by Seen.mu

	*shard         // shard.mu guards the fields below
	top     uint64 // the highest number seen
	marks   marks
	running [runningLists]*Run // hash table of running messages, chained by Run.next
	answers answers

	confirmed bool // the Directory has listed this instance of the sender at least once

	failedChecks int // number of calls to StopOrphans that found running handlers while the sender was listed as failed
}

// The bitmap needs one extra word, because the word that contains top may be only partly used.
const windowWords = seenWindow/64 + 1

const runningLists = 64

// A Run is a Send or Request that is being handled. It may be reused after Finish.
type Run struct {
	Context *await.Lazy // the handler's context

	seq     uint64
	w       *window // the sender's window
	next    *Run
	waiters *Waiters // guarded by w.mu
}

// Waiters lets duplicates of a running message wait for its answer.
type Waiters struct {
	Done   chan struct{} // closed when Answer is set
	Answer Answer
}

type Progress uint8

const (
	IsNew       Progress = iota
	IsRunning            // the original is being handled
	IsAnswered           // the original has been handled, and its answer is known
	IsForgotten          // the original may have been handled, so the message must not be handled
)

// Begin returns the state of the message env. If the message is new, Begin records that e is handling it, and the
// caller must call Finish.
func (s *Seen) Begin(e *Run, env *wirefmt.Envelope) (Progress, *Waiters, Answer) {
	w, seq := s.of(keyOf(env.From, env.ID)), env.ID.Seq()
	covered := !env.Extras.Resent || s.covers(env.From, env.Extras.Age)
	w.mu.Lock()
	defer w.mu.Unlock()
	first, late := w.markLocked(seq)
	// A resent message with an unseen number is new only if the original would still be remembered.
	if first && covered {
		w.beginLocked(e, seq)
		return IsNew, nil, Answer{}
	}
	if running := w.findLocked(seq); running != nil {
		if running.waiters == nil {
			running.waiters = &Waiters{Done: make(chan struct{})}
		}
		return IsRunning, running.waiters, Answer{}
	}
	if !late && w.marks.wordOf(seq).ok&(1<<(seq%64)) != 0 {
		return IsAnswered, nil, Answer{Status: wirefmt.StatusOK}
	}
	if a, ok := w.answers.get(seq); ok {
		return IsAnswered, nil, a
	}
	return IsForgotten, nil, Answer{}
}

// Finish records the answer for e and wakes its waiters. If lent is set, the body is borrowed and Finish copies it.
// It does nothing unless Begin has recorded e.
func (s *Seen) Finish(e *Run, a Answer, lent bool) {
	w, seq := e.w, e.seq
	if w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for slot := &w.running[seq%runningLists]; *slot != nil; slot = &(*slot).next {
		if *slot == e {
			*slot, e.next = e.next, nil
			break
		}
	}
	if inWindow := w.top/64-seq/64 < windowWords; inWindow && a.Status == wirefmt.StatusOK && a.Body == nil {
		// Success without a reply is the most common answer, and is stored as a single bit.
		w.marks.wordOf(seq).ok |= 1 << (seq % 64)
	} else {
		w.answers.add(seq, &a, lent)
	}
	if e.waiters != nil {
		if lent {
			a.Body = slices.Clone(a.Body)
		}
		e.waiters.Answer = a
		close(e.waiters.Done)
		e.waiters = nil
	}
}

// Cancel cancels the handler of a message, and reports whether it was running. If the message arrives later, it is
// not handled.
func (s *Seen) Cancel(from string, id codec.ID) (running bool) {
	w := s.of(keyOf(from, id))
	w.mu.Lock()
	defer w.mu.Unlock()
	e := w.findLocked(id.Seq())
	if e == nil {
		// The call has finished or has not arrived yet. In the latter case, marking its number prevents it from
		// running.
		w.markLocked(id.Seq())
	} else {
		e.Context.Stop()
	}
	return e != nil
}

// Contact records when the first message from a sender's latest instance arrived.
type Contact struct {
	Instance uint64
	At       time.Time
}

func (s *Seen) FirstContact(from string) (Contact, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.contacts.Get(from, s.maxSenders())
}

type lateKey struct {
	from string
	id   codec.ID
}

// A windowKey identifies one sequence number space of one sender instance. It includes the name, so that an
// authenticated node cannot mark another's numbers as seen.
type windowKey struct {
	from     string
	instance uint64
	space    numberSpace
}

// A numberSpace identifies one of a sender's independent sequences of numbers.
type numberSpace uint8

const (
	spaceCalls  numberSpace = iota
	spacePushes             // numbers with the PushSeq bit
)

// callSpace returns the space of a call's sequence number: spaceCalls, or 8 to 15 for the lanes of BulkSeq.
func callSpace(seq uint64) numberSpace {
	if seq>>63 == 0 {
		return spaceCalls
	}
	return numberSpace(seq >> 60)
}

func keyOf(from string, id codec.ID) windowKey {
	return windowKey{from, id.Instance(), callSpace(id.Seq())}
}

// MaxTransit is the longest that a message is assumed to be in transit. The age in a resent message can be too low by
// this much.
const MaxTransit = 5 * time.Second

func (s *Seen) Start(now time.Time) { s.opened = now }

// First records the ID of a push, and reports whether it has not been seen recently.
func (s *Seen) First(from string, id codec.ID) bool {
	first, late := s.of(windowKey{from, id.Instance(), numberSpace(id.Seq() >> 63)}).first(id.Seq())
	if !late {
		return first
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	key := lateKey{from, id}
	_, known := s.late.Get(key, seenLate)
	if !known {
		s.late.Put(key, struct{}{}, seenLate)
	}
	return !known
}

func (s *Seen) maxSenders() int { return cmp.Or(s.limit, seenSenders) }

func (s *Seen) of(key windowKey) *window {
	shard := &s.shards[(key.instance^uint64(key.space))%uint64(len(s.shards))]
	if w := shard.latest.Load(); w != nil && w.key == key {
		return w
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	w := s.senders[key]
	if w == nil {
		if len(s.senders) >= s.maxSenders() {
			s.evictLocked()
		}
		if s.senders == nil {
			s.senders = make(map[windowKey]*window)
		}
		w = &window{key: key, shard: shard, answers: answers{totalBytes: &s.bytes}}
		s.senders[key] = w
		if c, _ := s.contacts.Get(key.from, s.maxSenders()); c.Instance != key.instance {
			s.contacts.Put(key.from, Contact{key.instance, time.Now()}, s.maxSenders())
		}
	}
	if before := shard.latest.Swap(w); before != nil {
		before.used = time.Now()
	}
	return w
}

func (s *Seen) evictLocked() {
	for i := range s.shards {
		if w := s.shards[i].latest.Swap(nil); w != nil {
			w.used = time.Now()
		}
	}
	if s.gone == nil || len(s.gone) >= s.maxSenders() {
		// Limit the size of gone by replacing all of its entries with their latest time.
		for _, used := range s.gone {
			s.others = later(s.others, used)
		}
		s.gone = make(map[string]time.Time)
	}
	for _, w := range excess(maps.Values(s.senders), s.maxSenders()/8*7, func(w *window) share {
		return share{w.key.from, w.used, 1}
	}) {
		delete(s.senders, w.key)
		s.gone[w.key.from] = later(s.forgottenLocked(w.key.from), w.used)
		w.forget()
	}
}

// forgottenLocked returns an upper bound for the arrival time of a sender's evicted messages, or the zero time.
func (s *Seen) forgottenLocked(from string) time.Time {
	if used, ok := s.gone[from]; ok {
		return used
	}
	return s.others
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// covers reports whether s would still remember a message from the sender that arrived at most age ago.
func (s *Seen) covers(from string, age time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Reopened && age+MaxTransit > time.Since(s.opened) {
		// The original may have gone to the previous Messenger.
		return false
	}
	return age <= time.Since(s.opened)+time.Millisecond && // ages are rounded up to milliseconds
		age+MaxTransit <= time.Since(s.forgottenLocked(from))
}

// first marks seq as seen, and reports whether it was new. If seq is older than the window, that is unknown, and late
// is true.
func (w *window) first(seq uint64) (first, late bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.markLocked(seq)
}

func (w *window) markLocked(seq uint64) (first, late bool) {
	word, bit := seq/64, uint64(1)<<(seq%64)
	switch top := w.top / 64; {
	case word > top:
		// Slide the window forward, and clear the words that are reused.
		for n := top + 1; n <= word && n <= top+windowWords; n++ {
			w.marks.reset(n)
		}
	case top-word >= windowWords:
		return false, true
	}
	w.top = max(w.top, seq)
	p := &w.marks.wordOf(seq).seen
	first = *p&bit == 0
	*p |= bit
	return first, false
}

func (w *window) beginLocked(e *Run, seq uint64) {
	slot := &w.running[seq%runningLists]
	e.seq, e.w, e.next, *slot = seq, w, *slot, e
}

func (w *window) findLocked(seq uint64) *Run {
	for e := w.running[seq%runningLists]; e != nil; e = e.next {
		if e.seq == seq {
			return e
		}
	}
	return nil
}

func (w *window) forget() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.answers.forget()
}

// laggingChecks is how many calls to StopOrphans tolerate a sender that is listed as failed but still has running
// handlers. After a partition or a certificate renewal, the member list takes a few seconds to catch up.
const laggingChecks = 15

// StopOrphans cancels the handlers of senders that have failed or restarted, and returns the names of those senders.
// lookup returns the instance that the Directory lists for a name, or 0. busy reports whether any handler was
// running. Calls to StopOrphans must not overlap.
func (s *Seen) StopOrphans(lookup func(name string) (instance uint64, failed bool)) (gone []string, busy bool) {
	s.mu.Lock()
	windows := slices.Collect(maps.Values(s.senders))
	s.mu.Unlock()
	for _, w := range windows {
		runs := w.runs()
		if len(runs) == 0 {
			w.failedChecks = 0
			continue
		}
		busy = true
		instance, failed := lookup(w.key.from)
		w.confirmed = w.confirmed || instance == w.key.instance // until it lists this instance, the Directory may be out of date
		if failed {
			w.failedChecks++
		} else {
			w.failedChecks = laggingChecks // the Directory has caught up, so a later failure takes effect immediately
		}
		if w.confirmed && (w.failedChecks > laggingChecks || instance != 0 && instance != w.key.instance) {
			w.failedChecks = 0
			gone = append(gone, w.key.from)
			for _, e := range runs {
				e.Stop()
			}
		}
	}
	return gone, busy
}

func (w *window) runs() (all []*await.Lazy) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range w.running {
		for ; e != nil; e = e.next {
			all = append(all, e.Context)
		}
	}
	return all
}
