package history

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"sync"
	"time"
)

// A Recorder records the events of one process. It is safe for concurrent use, as are its Senders and Nodes.
type Recorder struct {
	process string
	began   time.Time // the wall clock is read only once, because it may jump

	mu      sync.Mutex
	n       uint64
	sink    func(Event) // called with mu held
	senders map[uint64]*Sender
}

func newRecorder(process string, sink func(Event)) *Recorder {
	return &Recorder{process: process, began: time.Now(), sink: sink, senders: make(map[uint64]*Sender)}
}

func (r *Recorder) now() int64 { return r.began.UnixNano() + int64(time.Since(r.began)) }

func (r *Recorder) stamp(t time.Time) int64 { return r.began.UnixNano() + int64(t.Sub(r.began)) }

func (r *Recorder) record(e Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.n++
	e.N, e.Process, e.At = r.n, r.process, r.now()
	r.sink(e)
}

type SenderConfig struct {
	Name     string   `json:"name"` // unique within a run
	From     string   `json:"from"` // node
	To       string   `json:"to"`   // node, or group
	Kind     Kind     `json:"kind"`
	Sequence Sequence `json:"sequence,omitempty"`
	Repeats  bool     `json:"repeats,omitempty"` // messages are idempotent, and may be handled more than once

	// Meant is the identity that the receiver must have. The default is its name.
	Meant string `json:"meant,omitempty"`
}

// A Sender is a source of messages to one node or group. It numbers them sequentially from 1.
type Sender struct {
	r   *Recorder
	id  uint64
	cfg SenderConfig

	mu   sync.Mutex
	last uint64
}

// Sender adds a sender. Senders in one process may share a name, but senders in different processes must not.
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

func hashName(name string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(name))
	return h.Sum64()
}

// Of returns the sender of a parsed message, or nil if it does not belong to this Recorder.
func (r *Recorder) Of(m *Message) *Sender {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.senders[m.Sender]
}

func (s *Sender) Name() string { return s.cfg.Name }

func (s *Sender) Config() SenderConfig { return s.cfg }

// Next records the start of a call, and returns its message of size bytes (at least MinSize). path identifies the
// connection or stream, if that matters.
func (s *Sender) Next(path uint32, size int) *Message {
	s.mu.Lock() // record calls in the order of their numbers
	defer s.mu.Unlock()
	s.last++
	m := &Message{Sender: s.id, Path: path, Seq: s.last, Size: max(size, MinSize)}
	s.r.record(Event{What: evBegin, Sender: s.id, Seq: m.Seq, Path: path, Size: m.Size})
	return m
}

// Again records a new call for m, which was refused or unsent. The returned message encodes the new path.
func (s *Sender) Again(m *Message, path uint32) *Message {
	again := &Message{Sender: s.id, Path: path, Seq: m.Seq, Size: m.Size}
	s.r.record(Event{What: evBegin, Sender: s.id, Seq: m.Seq, Path: path, Size: m.Size})
	return again
}

// Resend is like Again, but for a message whose bytes are unchanged.
func (s *Sender) Resend(seq uint64, path uint32) {
	s.r.record(Event{What: evBegin, Sender: s.id, Seq: seq, Path: path, Resent: true})
}

type Return struct {
	Outcome Outcome
	Ended   time.Time // when the context was done; zero if it was not
	Reply   []byte    // for a successful Request: a reply made by Message.Reply
	By      string    // for a call to a group: the member that handled it
	Err     error     // shown in violations
}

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
			e.Text = fmt.Sprintf("its reply is invalid: %v", err)
		case !reply.Answers(m):
			e.Text = fmt.Sprintf("its reply belongs to message %d, path %d, of sender %d (marked as a reply: %v)", reply.Seq, reply.Path, reply.Sender, reply.Echo != 0)
		case reply.By != uint32(hashName(cmp.Or(ret.By, s.cfg.To))):
			e.Text = fmt.Sprintf("its reply did not come from %s", cmp.Or(ret.By, s.cfg.To))
		}
	}
	s.r.record(e)
}

// Result records the result that an Outbox returned for the accepted message m: either a reply made by Message.Reply,
// or an error.
func (s *Sender) Result(m *Message, result []byte, err error) {
	e := Event{What: evResult, Sender: s.id, Seq: m.Seq, Promise: Reply}
	switch reply, invalid := Parse(result); {
	case err != nil:
		e.Promise, e.Text = Durable, fmt.Sprintf("its result is lost: %v", err)
	case invalid != nil:
		e.Text = fmt.Sprintf("its result is invalid: %v", invalid)
	case !reply.Answers(m):
		e.Text = fmt.Sprintf("its result belongs to message %d of sender %d", reply.Seq, reply.Sender)
	}
	s.r.record(e)
}

// Returned is like Return for a call of which only the outcome is known.
func (s *Sender) Returned(seq uint64, o Outcome) {
	s.r.record(Event{What: evReturn, Sender: s.id, Seq: seq, Outcome: o})
}

// Wrong records a violation that the test itself detected.
func (r *Recorder) Wrong(format string, args ...any) {
	r.record(Event{What: evWrong, Text: fmt.Sprintf(format, args...)})
}

// Cut records the start of a one-way partition between two nodes.
func (r *Recorder) Cut(from, to string) { r.record(Event{What: evCut, From: from, To: to}) }

func (r *Recorder) Heal(from, to string) { r.record(Event{What: evHeal, From: from, To: to}) }

// Suspended records that the named process is suspended. Its calls are not blamed for deadlines that they miss until
// Resumed.
func (r *Recorder) Suspended(process string) { r.record(Event{What: evSuspend, Text: process}) }

func (r *Recorder) Resumed(process string) { r.record(Event{What: evResume, Text: process}) }

func (r *Recorder) Killed(process string) { r.record(Event{What: evKilled, Text: process}) }
