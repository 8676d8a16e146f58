package history

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"sync"
	"time"
)

// Recorder is told what happens. All its methods, and those of its Senders and Nodes,
// may be called concurrently.
type Recorder struct {
	process string
	began   time.Time // its wall clock is read once: it may be moved

	mu      sync.Mutex
	n       uint64
	sink    func(Event) // called with mu held
	senders map[uint64]*Sender
}

func newRecorder(process string, sink func(Event)) *Recorder {
	return &Recorder{process: process, began: time.Now(), sink: sink, senders: make(map[uint64]*Sender)}
}

// now is the time of an event. Time goes on by the monotonic clock.
func (r *Recorder) now() int64 { return r.began.UnixNano() + int64(time.Since(r.began)) }

// stamp is t as the time of an event.
func (r *Recorder) stamp(t time.Time) int64 { return r.began.UnixNano() + int64(t.Sub(r.began)) }

func (r *Recorder) record(e Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.n++
	e.N, e.Process, e.At = r.n, r.process, r.now()
	r.sink(e)
}

// SenderConfig says who sends, and how.
type SenderConfig struct {
	Name     string   `json:"name"` // its own, among all of a run
	From     string   `json:"from"` // node
	To       string   `json:"to"`   // node, or group
	Kind     Kind     `json:"kind"`
	Sequence Sequence `json:"sequence,omitempty"`
	Repeats  bool     `json:"repeats,omitempty"` // its messages are harmless when they are handled more than once

	// Meant is the identity that the receiver is to have; default its name.
	Meant string `json:"meant,omitempty"`
}

// Sender is one source of messages to one node, which it numbers from 1, one after
// the other.
type Sender struct {
	r   *Recorder
	id  uint64
	cfg SenderConfig

	mu   sync.Mutex
	last uint64
}

// Sender adds a sender. A second one of the same name has numbers of its own within
// one process; over several the names must differ.
func (r *Recorder) Sender(cfg SenderConfig) *Sender {
	s := &Sender{r: r, cfg: cfg, id: hashName(cfg.Name)}
	r.mu.Lock()
	for s.id == 0 || r.senders[s.id] != nil {
		s.id++
	}
	r.senders[s.id] = s
	r.mu.Unlock()
	r.record(Event{What: evSender, Sender: s.id, Config: &s.cfg})
	return s
}

// hashName is what messages call a name by.
func hashName(name string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(name))
	return h.Sum64()
}

// Of is the sender of a message that Parse returned, or nil when it is not one of
// this Recorder.
func (r *Recorder) Of(m *Message) *Sender {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.senders[m.Sender]
}

// Name is the name it was given.
func (s *Sender) Name() string { return s.cfg.Name }

// Config is what it was made with.
func (s *Sender) Config() SenderConfig { return s.cfg }

// Next begins the call for a message of size bytes, MinSize at least. A path is the
// connection or stream that the message is sent on, where that matters.
func (s *Sender) Next(path uint32, size int) *Message {
	s.mu.Lock() // they begin in the order of their numbers
	defer s.mu.Unlock()
	s.last++
	m := &Message{Sender: s.id, Path: path, Seq: s.last, Size: max(size, MinSize)}
	s.r.record(Event{What: evBegin, Sender: s.id, Seq: m.Seq, Path: path, Size: m.Size})
	return m
}

// Again begins another call for m, which was refused or unsent, on another path: the
// new bytes name that path.
func (s *Sender) Again(m *Message, path uint32) *Message {
	again := &Message{Sender: s.id, Path: path, Seq: m.Seq, Size: m.Size}
	s.r.record(Event{What: evBegin, Sender: s.id, Seq: m.Seq, Path: path, Size: m.Size})
	return again
}

// Resend is Again with the bytes as they were.
func (s *Sender) Resend(seq uint64, path uint32) {
	s.r.record(Event{What: evBegin, Sender: s.id, Seq: seq, Path: path, Resent: true})
}

// Return is how a call returned.
type Return struct {
	Outcome Outcome
	Ended   time.Time // when its context had ended; zero: it had not
	Reply   []byte    // of a Request that is OK: a reply made by Message.Reply
	By      string    // of a call to a group: the member that it reported
	Err     error     // for the reader of a violation
}

// Return says how the call for m returned.
func (s *Sender) Return(m *Message, ret Return) {
	e := Event{What: evReturn, Sender: s.id, Seq: m.Seq, Outcome: ret.Outcome}
	if !ret.Ended.IsZero() {
		e.Late = max(1, int64(time.Since(ret.Ended)))
	}
	if ret.Err != nil {
		e.Text = ret.Err.Error()
	}
	if s.cfg.Kind == Request && ret.Outcome == OK {
		e.Replied = true
		reply, err := Parse(ret.Reply)
		switch {
		case err != nil:
			e.Text = fmt.Sprintf("its reply is %v", err)
		case !reply.Answers(m):
			e.Text = fmt.Sprintf("its reply is to number %d, path %d, of sender %d (a reply: %v)", reply.Seq, reply.Path, reply.Sender, reply.Echo != 0)
		case reply.By != uint32(hashName(cmp.Or(ret.By, s.cfg.To))):
			e.Text = fmt.Sprintf("its reply was not made by %s", cmp.Or(ret.By, s.cfg.To))
		}
	}
	s.r.record(e)
}

// Result says what an Outbox has given as the result of m, which it had accepted: a reply made by Message.Reply,
// or the error that it has none.
func (s *Sender) Result(m *Message, result []byte, err error) {
	e := Event{What: evResult, Sender: s.id, Seq: m.Seq, Promise: Reply}
	switch reply, invalid := Parse(result); {
	case err != nil:
		e.Promise, e.Text = Durable, fmt.Sprintf("its result is lost: %v", err)
	case invalid != nil:
		e.Text = fmt.Sprintf("its result is %v", invalid)
	case !reply.Answers(m):
		e.Text = fmt.Sprintf("its result is that of number %d of sender %d", reply.Seq, reply.Sender)
	}
	s.r.record(e)
}

// Returned is Return for a call of which nothing but the outcome is known.
func (s *Sender) Returned(seq uint64, o Outcome) {
	s.r.record(Event{What: evReturn, Sender: s.id, Seq: seq, Outcome: o})
}

// Wrong records what a run found by itself.
func (r *Recorder) Wrong(format string, args ...any) {
	r.record(Event{What: evWrong, Text: fmt.Sprintf(format, args...)})
}

// Cut says that from now on nothing gets from one node to another, and Heal that it
// does again.
func (r *Recorder) Cut(from, to string) { r.record(Event{What: evCut, From: from, To: to}) }

// Heal ends a Cut.
func (r *Recorder) Heal(from, to string) { r.record(Event{What: evHeal, From: from, To: to}) }

// Suspended says that a process, which recorded under this name, stands still from now
// on, and Resumed that it goes on: what a call missed meanwhile is not its fault.
func (r *Recorder) Suspended(process string) { r.record(Event{What: evSuspend, Text: process}) }

// Resumed ends a time that began with Suspended.
func (r *Recorder) Resumed(process string) { r.record(Event{What: evResume, Text: process}) }

// Killed says that a process, which recorded under this name, is no more.
func (r *Recorder) Killed(process string) { r.record(Event{What: evKilled, Text: process}) }
