// Package once remembers which messages have arrived and how they were answered, so that each
// is handled at most once. It does no I/O.
package once

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/lru"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// A receiver remembers the last 32,768 ids of each of 32,768 sender instances; pushes and each bulk connection count as
// further senders. Of pushes behind their window it remembers the last 512. Without the answers, a sender costs 1.3 KiB,
// and 10 KiB once it has filled its window. Names with the most instances lose their oldest first, so a node that
// restarts often evicts only itself.
const (
	seenSenders = 1 << 15
	seenWindow  = 1 << 15
	seenLate    = 512
)

// PushSeq is set in the sequence numbers of pushes. They have a space of their own, so
// that many of them, which are quick, do not make a call seem late.
const PushSeq = 1 << 63

// BulkSeq returns the sequence number of call n on a bulk connection. Each of up to eight lanes has a space of
// its own, so that a call on a slow connection does not seem late. Receivers know these from protocol level 3.
func BulkSeq(lane uint8, n uint64) uint64 { return 1<<63 | uint64(lane)<<60 | n&(1<<60-1) }

// Seen records recent messages, so that none reaches the handler twice, and their
// answers, so that a further copy is answered alike: the completion
// records of RIFL (Lee et al., 2015), bounded in number and bytes.
//
// At-most-once does not depend on those bounds; only the answer does. A message from before the
// window, or a copy whose answer was evicted, is not handled but answered as forgotten.
type Seen struct {
	shards [64]shard
	bytes  atomic.Int64 // of the answers of all
	limit  int          // replaces seenSenders in tests

	mu      sync.Mutex
	senders map[windowKey]*window
	opened  time.Time            // earlier messages went to another Messenger of this node
	gone    map[string]time.Time // by name, the last use of its evicted windows
	others  time.Time            // the same for names that are not in gone
	late    lru.Map[lateKey, struct{}]

	Reopened bool                     // an earlier Messenger of this instance may have handled messages
	contacts lru.Map[string, Contact] // by name
}

// shard serves the senders whose instances fall into it.
type shard struct {
	latest atomic.Pointer[window] // a short way to a window that is in Seen.senders

	mu    sync.Mutex // guards its windows too
	tally Tally
}

// Tally counts the calls of BeginNew, by kind. Under the window's lock they need no atomic operations.
type Tally [codec.KindRequest + 1]struct{ Received, Bytes, Handled, Running uint64 }

// window knows which of the last numbers of a sender were seen: a bitmap that
// slides, as in RFC 6479. It also holds their results.
type window struct {
	key  windowKey
	used time.Time // when it left shard.latest; Seen.mu guards it

	*shard         // its mu guards the rest
	top     uint64 // the highest number seen
	marks   marks
	running [runningLists]*Run // in linked lists
	answers answers

	confirmed bool // the Directory has once said that this instance of the sender runs

	failedChecks int // calls of StopOrphans that found runs while the sender was listed as failed
}

// One word more than the window has: the one that top is in may be half full.
const windowWords = seenWindow/64 + 1

// runningLists is how many lists there are of a sender's running messages.
const runningLists = 64

// Run is one Send or Request at its handler. It may be reused after Finish.
type Run struct {
	Context *wait.Lazy // of the handler

	tallied codec.Kind // 0: it is not in the Tally
	seq     uint64
	w       *window  // of its sender
	next    *Run     // in w.running
	waiters *Waiters // w.mu guards it
}

// Waiters are later copies of a message that wait for the answer to the first.
type Waiters struct {
	Done   chan struct{} // closed when Answer is set
	Answer Answer
}

// Progress is how far a message has got.
type Progress uint8

const (
	IsNew       Progress = iota
	IsRunning            // a copy of it is being handled
	IsAnswered           // a copy of it has been
	IsForgotten          // a copy of it may have been: it is not handled any more
)

// BeginNew records that e handles the first copy of a call with the sender and kind of like; Finish must follow.
// False means that the id is not new, and nothing was recorded.
func (s *Seen) BeginNew(e *Run, like *codec.Envelope, seq uint64, size int) bool {
	w := s.of(windowKey{like.From, like.ID.Instance(), callSpace(seq)})
	w.mu.Lock()
	first, _ := w.markLocked(seq)
	if first {
		w.beginLocked(e, seq)
		t := &w.tally[like.Kind]
		e.tallied, t.Received, t.Bytes, t.Running = like.Kind, t.Received+1, t.Bytes+uint64(size), t.Running+1
	}
	w.mu.Unlock()
	return first
}

// Begin returns how far the message env has got. If it is new, e handles it and Finish must follow.
func (s *Seen) Begin(e *Run, env *codec.Envelope) (Progress, *Waiters, Answer) {
	w, seq := s.of(keyOf(env.From, env.ID)), env.ID.Seq()
	covered := !env.Extras.Resent || s.covers(env.From, env.Extras.Age)
	w.mu.Lock()
	defer w.mu.Unlock()
	first, late := w.markLocked(seq)
	// A resent message with an unseen number is new only if its first copy would still be remembered.
	if first && covered {
		w.beginLocked(e, seq)
		return IsNew, nil, Answer{}
	}
	if running := w.findLocked(seq); running != nil {
		// The sender has retried while the handler of the first copy runs.
		if running.waiters == nil {
			running.waiters = &Waiters{Done: make(chan struct{})}
		}
		return IsRunning, running.waiters, Answer{}
	}
	if !late && w.marks.wordOf(seq).ok&(1<<(seq%64)) != 0 {
		return IsAnswered, nil, Answer{Status: codec.StatusOK}
	}
	if a, ok := w.answers.get(seq); ok {
		return IsAnswered, nil, a
	}
	return IsForgotten, nil, Answer{}
}

// Finish records the answer to e and wakes its waiters. A lent body is copied.
func (s *Seen) Finish(e *Run, a Answer, lent bool) {
	w, seq := e.w, e.seq
	w.mu.Lock()
	defer w.mu.Unlock()
	for slot := &w.running[seq%runningLists]; *slot != nil; slot = &(*slot).next {
		if *slot == e {
			*slot, e.next = e.next, nil
			break
		}
	}
	if t := &w.tally[e.tallied]; e.tallied != 0 {
		t.Running--
		if a.Status == codec.StatusOK {
			t.Handled++
		}
	}
	if inWindow := w.top/64-seq/64 < windowWords; inWindow && a.Status == codec.StatusOK && a.Body == nil {
		// Success without a reply is the usual answer, and takes one bit.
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

// Cancel ends the context of a message's handler. A message that arrives later is not handled.
func (s *Seen) Cancel(from string, id codec.ID) (running bool) {
	w := s.of(keyOf(from, id))
	w.mu.Lock()
	defer w.mu.Unlock()
	e := w.findLocked(id.Seq())
	if e == nil {
		// The call has finished, or the cancellation has overtaken it. In that case it will find its number used.
		w.markLocked(id.Seq())
	} else {
		e.Context.Stop()
	}
	return e != nil
}

// Tally returns the counts of all senders.
func (s *Seen) Tally() (sum Tally) {
	for i := range s.shards {
		s.shards[i].mu.Lock()
		for kind, t := range s.shards[i].tally {
			k := &sum[kind]
			k.Received, k.Bytes, k.Handled, k.Running = k.Received+t.Received, k.Bytes+t.Bytes, k.Handled+t.Handled, k.Running+t.Running
		}
		s.shards[i].mu.Unlock()
	}
	return sum
}

// Contact is when the first message of a sender's latest instance arrived.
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

// windowKey names one space of numbers of one sender instance. It has the name, so an authenticated
// node cannot use up the numbers of another.
type windowKey struct {
	from     string
	instance uint64
	space    numberSpace
}

// numberSpace are the spaces that a sender's sequence numbers are in.
type numberSpace uint8

const (
	spaceCalls  numberSpace = iota
	spacePushes             // with PushSeq
)

// callSpace returns the space of a call's number: spaceCalls, or a lane of BulkSeq as 8 to 15.
func callSpace(seq uint64) numberSpace {
	if seq>>63 == 0 {
		return spaceCalls
	}
	return numberSpace(seq >> 60)
}

// keyOf returns the window of a call.
func keyOf(from string, id codec.ID) windowKey {
	return windowKey{from, id.Instance(), callSpace(id.Seq())}
}

// MaxTransit is how long a copy of a message may travel. The age that it states is too low by that much.
const MaxTransit = 5 * time.Second

// Start begins the time that is remembered.
func (s *Seen) Start(now time.Time) { s.opened = now }

// First reports whether the push id of a sender was not seen recently, and remembers it.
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

// of returns the window of key.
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

// evictLocked forgets an eighth of the windows. mu is held.
func (s *Seen) evictLocked() {
	for i := range s.shards {
		if w := s.shards[i].latest.Swap(nil); w != nil {
			w.used = time.Now()
		}
	}
	if s.gone == nil || len(s.gone) >= s.maxSenders() {
		// The names are forgotten too. One time, the latest, then stands for all of them.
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

// forgottenLocked returns the latest arrival among the evicted messages of a sender, or the zero time. mu is held.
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

// covers reports whether a message of a sender that arrived age ago at most would be
// remembered.
func (s *Seen) covers(from string, age time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Reopened && age+MaxTransit > time.Since(s.opened) {
		// The first copy may have gone to the Messenger before this one.
		return false
	}
	return age <= time.Since(s.opened)+time.Millisecond && // to which it is rounded up
		age+MaxTransit <= time.Since(s.forgottenLocked(from))
}

// first reports whether seq was not seen, and remembers it; or that seq is late:
// too far behind the highest for the window to tell.
func (w *window) first(seq uint64) (first, late bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.markLocked(seq)
}

// markLocked is first with mu held.
func (w *window) markLocked(seq uint64) (first, late bool) {
	word, bit := seq/64, uint64(1)<<(seq%64)
	switch top := w.top / 64; {
	case word > top:
		// The window slides forward, and reuses the words that it leaves behind.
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

// beginLocked adds e to the running messages. mu is held.
func (w *window) beginLocked(e *Run, seq uint64) {
	slot := &w.running[seq%runningLists]
	e.seq, e.w, e.next, *slot = seq, w, *slot, e
}

// findLocked returns the message that is being handled, or nil. mu is held.
func (w *window) findLocked(seq uint64) *Run {
	for e := w.running[seq%runningLists]; e != nil; e = e.next {
		if e.seq == seq {
			return e
		}
	}
	return nil
}

// forget releases the answers of an evicted window.
func (w *window) forget() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.answers.forget()
}

// laggingChecks is for how many calls of StopOrphans a sender may stay listed as failed although its messages arrive.
// After a partition or the renewal of a certificate, the member list takes some seconds to catch up.
const laggingChecks = 15

// StopOrphans ends the runs of senders that have failed or restarted, and returns their names.
// lookup returns the instance that the directory lists for a name, 0 if none. busy reports whether
// there were any runs. Calls must not overlap.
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
		w.confirmed = w.confirmed || instance == w.key.instance // until then the directory may lag behind
		if failed {
			w.failedChecks++
		} else {
			w.failedChecks = laggingChecks // a failure is now newer than the messages, and counts immediately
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

func (w *window) runs() (all []*wait.Lazy) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range w.running {
		for ; e != nil; e = e.next {
			all = append(all, e.Context)
		}
	}
	return all
}
