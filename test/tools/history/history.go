package history

import (
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Bounds are the time limits of the promises. Zero values select the promised limits. A run on a busy machine may use
// longer ones.
type Bounds struct {
	Late    time.Duration // for P12; default 50 ms
	Heal    time.Duration // for P6; default 3 s
	Restart time.Duration // for P10; default 5 s
	Members time.Duration // for P14; default 15 s
}

// RealTime returns the bounds for a run on the real clock. They are the promised ones
// if [testwait.Timed] is true. Otherwise the machine may be busy, and they are [Lenient].
func RealTime() Bounds {
	if testwait.Timed() {
		return Bounds{}
	}
	return Lenient()
}

// Lenient returns bounds that only a hang exceeds.
func Lenient() Bounds {
	return Bounds{Late: testwait.Limit, Heal: testwait.Limit, Restart: testwait.Limit, Members: testwait.Limit}
}

func (b Bounds) withDefaults() Bounds {
	for d, v := range map[*time.Duration]time.Duration{
		&b.Late: 50 * time.Millisecond, &b.Heal: 3 * time.Second, &b.Restart: 5 * time.Second, &b.Members: 15 * time.Second,
	} {
		if *d == 0 {
			*d = v
		}
	}
	return b
}

// A History is an in-memory record of a run. It uses about 60 bytes per message. Settle discards finished messages,
// so that a long run stays small.
//
// Violations that are evident from a single event are detected as it is recorded. Check finds the rest.
type History struct {
	*Recorder // Recorder.mu guards the other fields
	bounds    Bounds
	skew      int64 // maximum clock skew between processes, in nanoseconds

	flows       map[uint64]*flow
	ordered     []*flow // in order of creation
	instances   []*instance
	byName      map[instanceName]int32 // index into instances
	partitions  []*partition
	suspensions []*suspension
	late        []lateCall
	errors      map[Kind][]callError
	found       [promises]Row // violations found while recording or settling
	began       int64         // time of the first event
	ended       int64         // time of the last event
}

func New(b Bounds) *History {
	h := &History{bounds: b.withDefaults(), flows: make(map[uint64]*flow), errors: make(map[Kind][]callError), byName: make(map[instanceName]int32)}
	h.Recorder = newRecorder("", h.applyLocked)
	return h
}

type flow struct {
	id      uint64
	cfg     SenderConfig
	process string
	killed  bool // the sender's process was killed

	settled uint64    // highest settled sequence number
	open    []message // the messages after settled
	more    map[uint64][]handling
	last    map[uint32]uint64 // highest sequence number handled; by path for streams
	tally   Tally
}

type message struct {
	begun    int64 // start of the latest call that sent it
	returned int64 // 0 if the call has not returned
	path     uint32
	made     uint32 // the path encoded in the message's bytes
	size     uint32
	state    Outcome
	over     bool     // the context was done when the call returned
	first    handling // zero if never handled; later runs are in flow.more
}

type handling struct {
	begun, done int64 // done is 0 while the handler runs
	by          int32 // index into History.instances
	failed      bool
}

type instanceName struct {
	node   string
	number uint64
}

// instance holds the recorded state of one run of a node, from start to stop.
type instance struct {
	instanceName
	identity string // empty if the instance never reported that it is up
	process  string
	up, down int64 // 0 until it happens
	views    []view
	groups   []membership
	ends     []shutdown
}

func (i *instance) String() string { return fmt.Sprintf("%s#%d", i.node, i.number) }

type view struct {
	at    int64
	names []string
}

type shutdown struct {
	begun, done int64
	text        string // error text
}

// A suspension is a period in which a process was suspended.
type suspension struct {
	process      string
	begun, ended int64 // ended is 0 while it lasts
}

const maxErrors = 10

type callError struct {
	f    *flow
	seq  uint64
	text string
}

// A lateCall returned too late. It is a violation unless its process was suspended at the time.
type lateCall struct {
	process   string
	due, done int64
	story     string
}

// A partition is a period in which one node cannot reach another.
type partition struct {
	from, to     string
	begun, ended int64 // ended is 0 while it lasts
}

// applyLocked records the next event. The caller holds mu.
func (h *History) applyLocked(e Event) {
	if h.began == 0 {
		h.began = e.At
	}
	h.ended = max(h.ended, e.At)
	switch e.What {
	case evSender:
		h.addSenderLocked(&e)
	case evBegin:
		h.beginLocked(&e)
	case evReturn:
		h.callReturnedLocked(&e)
	case evHandle:
		h.handleLocked(&e)
	case evDone:
		h.doneLocked(&e)
	case evGarbage:
		h.countLocked(Invention)
		h.wrongLocked(Invention, "%s received invalid data: %s", h.instanceLocked(&e), e.Text)
	case evUp:
		i := h.instanceLocked(&e)
		if i.identity != "" {
			h.wrongLocked(Recording, "%v was started twice", i)
		}
		i.identity, i.process, i.up = e.Identity, e.Process, e.At
	case evDown:
		h.instanceLocked(&e).down = e.At
	case evKilled:
		for _, i := range h.instances {
			if i.process == e.Text && i.down == 0 {
				i.down = e.At
			}
		}
		for _, f := range h.ordered {
			f.killed = f.killed || f.process == e.Text
		}
	case evSuspend:
		h.suspensions = append(h.suspensions, &suspension{process: e.Text, begun: e.At})
	case evResume:
		for _, s := range h.suspensions {
			if s.process == e.Text && s.ended == 0 {
				s.ended = e.At
			}
		}
	case evEnter, evExit:
		h.instanceLocked(&e).changeGroups(&e)
	case evSees:
		i := h.instanceLocked(&e)
		i.views = append(i.views, view{e.At, e.Names})
	case evCut:
		h.partitions = append(h.partitions, &partition{from: e.From, to: e.To, begun: e.At})
	case evHeal:
		for _, c := range h.partitions {
			if c.ended == 0 && c.from == e.From && c.to == e.To {
				c.ended = e.At
			}
		}
	case evQueue:
		if 2*e.Bytes > e.Limit {
			h.countLocked(Bounded) // an empty queue proves nothing
		}
		if e.Bytes > e.Limit {
			h.wrongLocked(Bounded, "%v: %s holds %d bytes, over its limit of %d, at %s", h.instanceLocked(&e), e.Text, e.Bytes, e.Limit, h.whenLocked(e.At))
		}
	case evShutdown:
		i := h.instanceLocked(&e)
		i.ends = append(i.ends, shutdown{e.Begun, e.At, e.Text})
	case evResult:
		h.countLocked(e.Promise)
		if e.Text != "" {
			h.wrongLocked(e.Promise, "%s: %s", h.describeEventLocked(&e), e.Text)
		}
	case evWrong:
		h.wrongLocked(e.Promise, "%s", e.Text)
	default:
		h.wrongLocked(Recording, "unknown event %q from process %q", e.What, e.Process)
	}
}

func (h *History) instanceLocked(e *Event) *instance { return h.instances[h.indexLocked(e)] }

func (h *History) indexLocked(e *Event) int32 {
	name := instanceName{e.Node, e.Instance}
	i, ok := h.byName[name]
	if !ok {
		i = int32(len(h.instances))
		h.byName[name] = i
		h.instances = append(h.instances, &instance{instanceName: name})
	}
	return i
}

func (h *History) addSenderLocked(e *Event) {
	if f := h.flows[e.Sender]; f != nil {
		h.wrongLocked(Recording, "senders %s and %s have the same ID; rename one of them", f.cfg.Name, e.Config.Name)
		return
	}
	f := &flow{id: e.Sender, cfg: *e.Config, process: e.Process, last: make(map[uint32]uint64)}
	if f.cfg.Meant == "" {
		f.cfg.Meant = f.cfg.To
	}
	h.flows[f.id] = f
	h.ordered = append(h.ordered, f)
}

func (f *flow) at(seq uint64) *message {
	if seq <= f.settled || seq > f.settled+uint64(len(f.open)) {
		return nil
	}
	return &f.open[seq-f.settled-1]
}

func (h *History) beginLocked(e *Event) {
	f := h.flows[e.Sender]
	if f == nil {
		h.wrongLocked(Recording, "call from unknown sender %d", e.Sender)
		return
	}
	if e.Seq == f.settled+uint64(len(f.open))+1 {
		f.open = append(f.open, message{begun: e.At, path: e.Path, made: e.Path, size: uint32(e.Size)})
		f.tally.Sent++
		return
	}
	m := f.at(e.Seq)
	if m == nil || m.state != Refused && m.state != Unsent {
		h.wrongLocked(Recording, "%s was resent although it was not refused", h.describeLocked(f, e.Seq))
		return
	}
	if m.first.begun != 0 {
		h.wrongLocked(Refusal, "%s", h.describeLocked(f, e.Seq))
	}
	m.begun, m.returned, m.state, m.path = e.At, 0, Sending, e.Path
	if !e.Resent {
		m.made, m.size = e.Path, uint32(e.Size)
	}
}

func (h *History) callReturnedLocked(e *Event) {
	f := h.flows[e.Sender]
	var m *message
	if f != nil {
		m = f.at(e.Seq)
	}
	from := Sending
	if e.Outcome == Unsent {
		from = Accepted
	}
	if m != nil && m.state == Accepted && e.Outcome == OK && f.cfg.Kind == Stream {
		from = Accepted // the acknowledgement comes later
		f.tally.Accepted--
	}
	if m == nil || m.state != from {
		h.wrongLocked(Recording, "%s cannot change its outcome to %q", h.describeEventLocked(e), e.Outcome)
		return
	}
	m.state = e.Outcome
	if e.Outcome == Refused || e.Outcome == Unsent {
		h.countLocked(Refusal)
	}
	switch e.Outcome {
	case Accepted:
		f.tally.Accepted++
	case OK:
		f.tally.OK++
	case Failed:
		f.tally.Failed++
	case Unknown:
		f.tally.Unknown++
	case Refused:
		f.tally.Refused++
	case Unsent:
		f.tally.Unsent++
		return // the rest applies only to the return of a call
	}
	m.returned, m.over = e.At, e.Late > 0
	if all := h.errors[f.cfg.Kind]; len(all) < maxErrors && (e.Outcome == Unknown || e.Outcome == Refused) {
		h.errors[f.cfg.Kind] = append(all, callError{f, e.Seq, e.Text})
	}
	h.countLocked(Late)
	if time.Duration(e.Late) > h.bounds.Late {
		h.late = append(h.late, lateCall{f.process, e.At - e.Late, e.At, fmt.Sprintf("%s (%s)", h.describeLocked(f, e.Seq), e.Text)})
	} else {
		h.found[Late].Slowest = max(h.found[Late].Slowest, time.Duration(e.Late))
	}
	if e.Replied {
		h.countLocked(Reply)
		if e.Text != "" {
			h.wrongLocked(Reply, "%s: %s", h.describeLocked(f, e.Seq), e.Text)
		}
	}
}

func (h *History) handleLocked(e *Event) {
	h.countLocked(Invention)
	f := h.flows[e.Sender]
	if f == nil {
		h.wrongLocked(Invention, "%v received message %d of unknown sender %d", h.instanceLocked(e), e.Seq, e.Sender)
		return
	}
	if f.cfg.Sequence != AnyOrder {
		h.countLocked(Order)
		line := uint32(0)
		if f.cfg.Kind == Stream {
			line = e.Path // each stream is ordered separately
		}
		if last := f.last[line]; e.Seq <= last && e.Seq > f.settled { // a repeat of a settled message is reported below, as handled twice
			if m := f.at(e.Seq); m == nil || m.first.begun == 0 {
				h.wrongLocked(Order, "%s was handled at %s, after message %d of the same sender", h.describeLocked(f, e.Seq), h.whenLocked(e.At), last)
			}
		}
		f.last[line] = max(f.last[line], e.Seq)
	}
	m := f.at(e.Seq)
	switch {
	case m == nil && e.Seq <= f.settled:
		h.wrongLocked(Once, "message %d of %s was handled by %v at %s, after it was settled", e.Seq, f.cfg.Name, h.instanceLocked(e), h.whenLocked(e.At))
		return
	case m == nil:
		h.wrongLocked(Invention, "message %d of %s was handled by %v at %s, but was never sent", e.Seq, f.cfg.Name, h.instanceLocked(e), h.whenLocked(e.At))
		return
	}
	if m.made != e.Path {
		h.wrongLocked(Refusal, "%s was handled from its attempt on path %d, which was reported as not delivered and resent on path %d", h.describeLocked(f, e.Seq), e.Path, m.made)
	} else if m.size != uint32(e.Size) {
		h.wrongLocked(Invention, "%s was handled with %d bytes", h.describeLocked(f, e.Seq), e.Size)
	}
	run := handling{begun: e.At, by: h.indexLocked(e)}
	if m.first.begun == 0 {
		m.first = run
		f.tally.Handled++
		return
	}
	if f.more == nil {
		f.more = make(map[uint64][]handling)
	}
	f.more[e.Seq] = append(f.more[e.Seq], run)
	f.tally.Repeated++
}

func (h *History) doneLocked(e *Event) {
	f := h.flows[e.Sender]
	if f == nil {
		return // already reported when the handler started
	}
	m := f.at(e.Seq)
	if m == nil {
		return // settled in the meantime
	}
	by := h.indexLocked(e)
	end := func(r *handling) bool {
		if r.begun == 0 || r.done != 0 || r.by != by {
			return false
		}
		r.done, r.failed = e.At, e.Outcome == Failed
		return true
	}
	if end(&m.first) {
		return
	}
	more := f.more[e.Seq]
	for i := range more {
		if end(&more[i]) {
			return
		}
	}
	h.wrongLocked(Recording, "%s: a handler of %v finished without having started", h.describeLocked(f, e.Seq), h.instances[by])
}

// runs yields the handler runs of message seq, in the order in which they started.
func (f *flow) runs(seq uint64) func(yield func(*handling) bool) {
	return func(yield func(*handling) bool) {
		m := f.at(seq)
		if m == nil || m.first.begun == 0 || !yield(&m.first) {
			return
		}
		more := f.more[seq]
		for i := range more {
			if !yield(&more[i]) {
				return
			}
		}
	}
}

// Settle declares that the given senders, or all if none are given, have nothing in flight, so an unhandled message
// will never be handled. It checks and discards their messages, except for trailing refused or unsent ones, which may
// be sent again. It returns the messages and bytes that were accepted but lost since the last call.
func (h *History) Settle(senders ...*Sender) (lost, bytes int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.flowsOfLocked(senders) {
		n := len(f.open)
		for n > 0 && (f.open[n-1].state == Refused || f.open[n-1].state == Unsent) {
			n--
		}
		l, b := h.settleLocked(f, n)
		lost, bytes = lost+l, bytes+b
	}
	return lost, bytes
}

// trimLocked settles each sender's leading messages that are finished. The caller holds mu.
func (h *History) trimLocked() {
	for _, f := range h.ordered {
		n := 0
		for n < len(f.open) && f.isFinished(&f.open[n], f.settled+uint64(n)+1) {
			n++
		}
		h.settleLocked(f, n)
	}
}

func (f *flow) isFinished(m *message, seq uint64) bool {
	if m.state != OK && m.state != Failed {
		return false
	}
	for run := range f.runs(seq) {
		if run.done == 0 {
			return false
		}
	}
	return m.first.begun != 0 // otherwise the handler's event may still arrive
}

// settleLocked checks and discards the first n unsettled messages of a sender.
func (h *History) settleLocked(f *flow, n int) (lost, bytes int) {
	rest := f.open[n:]
	f.open = f.open[:n]
	h.checkFlowLocked(&h.found, f)
	lost, bytes = f.lost()
	f.tally.Lost += lost
	f.tally.LostBytes += bytes
	for i := range n {
		delete(f.more, f.settled+uint64(i)+1)
	}
	f.settled += uint64(n)
	f.open = append([]message(nil), rest...) // copy, to release a large backing array
	return lost, bytes
}

func (h *History) flowsOfLocked(senders []*Sender) []*flow {
	if len(senders) == 0 {
		return h.ordered
	}
	var all []*flow
	for _, s := range senders {
		all = append(all, h.flows[s.id])
	}
	return all
}
