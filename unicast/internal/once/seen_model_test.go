package once

import (
	"bytes"
	"context"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// modelled is what a test knows of one message, for certain.
type modelled struct {
	id        codec.ID
	kind      codec.Kind
	sent      time.Time // when its first copy left
	e         *Run
	finished  bool
	answer    Answer
	cancelled bool // before it came
	crowds    int  // that had been there when it came
}

// seenMachine sends messages of some senders to a seen, in every order that copies can
// arrive in, and slides its windows and crowds out its senders.
type seenMachine struct {
	s         Seen
	next      [3]uint64 // number of each sender
	messages  []*modelled
	crowds    int
	strangers uint64
}

func (x *seenMachine) any(t *rapid.T) *modelled {
	if len(x.messages) == 0 {
		t.Skip("nothing was sent")
	}
	// The latest are more interesting.
	return x.messages[max(0, len(x.messages)-1-rapid.IntRange(0, 30).Draw(t, "back"))]
}

// send makes a message. It may never arrive.
func (x *seenMachine) send(t *rapid.T) {
	sender := rapid.IntRange(0, len(x.next)-1).Draw(t, "sender")
	x.next[sender] += rapid.SampledFrom([]uint64{1, 1, 1, 2, 63, 64, 100, seenWindow / 2, seenWindow, 3 * seenWindow}).Draw(t, "step")
	x.messages = append(x.messages, &modelled{
		id:   codec.NewID(uint64(sender), x.next[sender]),
		kind: rapid.SampledFrom([]codec.Kind{codec.KindSend, codec.KindRequest}).Draw(t, "kind"),
		sent: time.Now(),
	})
}

// arrive has a copy of a message arrive: one that says that it is not the first, or not.
func (x *seenMachine) arrive(t *rapid.T) {
	m := x.any(t)
	env := codec.Envelope{Kind: m.kind, ID: m.id, From: "x"}
	if m.e != nil || rapid.Bool().Draw(t, "resent") {
		env.Extras.Resent = rapid.Bool().Draw(t, "says so")
		if env.Extras.Resent {
			env.Extras.Age = time.Since(m.sent).Truncate(time.Millisecond) + time.Millisecond
		}
	}
	top := x.s.of(keyOf("x", m.id)).top // whose window is there now
	e := &Run{Context: &wait.Lazy{Parent: context.Background(), Until: time.Now().Add(time.Hour)}}
	progress, waiters, a := IsNew, (*Waiters)(nil), Answer{}
	if env.Extras.Resent || !rapid.Bool().Draw(t, "fast way") || !x.s.BeginNew(e, &env, m.id.Seq(), 0) {
		progress, waiters, a = x.s.Begin(e, &env)
	}
	switch {
	case progress == IsNew && m.e != nil && m.crowds != x.crowds && !env.Extras.Resent:
		// A first copy that was lost on the way until its sender was forgotten: the bound of
		// what a receiver knows.
	case progress == IsNew && (m.e != nil || m.cancelled && m.crowds == x.crowds):
		t.Fatalf("%v is new, and it came before: %+v", m.id, m)
	case progress == IsRunning && (m.e.waiters != waiters || m.finished):
		t.Fatalf("%v is running, which it is not: %+v", m.id, m)
	case progress == IsAnswered && (!m.finished || a.Status != m.answer.Status || a.Text != m.answer.Text || !bytes.Equal(a.Body, m.answer.Body)):
		t.Fatalf("%v is answered with %+v, and it came to %+v", m.id, a, m)
	case progress == IsForgotten && m.e == nil && !m.cancelled && m.id.Seq() > top && !env.Extras.Resent:
		t.Fatalf("%v is forgotten, and it never came", m.id)
	case progress == IsForgotten && m.e != nil && x.crowds == m.crowds && m.finished && m.answer.Status == codec.StatusOK &&
		m.answer.Body == nil && top-m.id.Seq() < seenWindow:
		t.Fatalf("%v is forgotten, and it was answered just now", m.id)
	case progress == IsForgotten && m.e != nil && x.crowds == m.crowds && !m.finished:
		t.Fatalf("%v is forgotten, and it is being handled", m.id)
	}
	if progress == IsNew {
		m.e, m.finished, m.crowds = e, false, x.crowds
	}
}

// finish has a handler return.
func (x *seenMachine) finish(t *rapid.T) {
	m := x.any(t)
	if m.e == nil || m.finished {
		t.Skip("not at the handler")
	}
	a := Answer{Status: rapid.SampledFrom([]codec.Status{codec.StatusOK, codec.StatusOK, codec.StatusHandlerError, codec.StatusBusy}).Draw(t, "status")}
	if a.Status != codec.StatusOK {
		a.Text = rapid.StringN(0, 50, 300).Draw(t, "text")
	} else if m.kind == codec.KindRequest {
		a.Body = rapid.SliceOfN(rapid.Byte(), 0, 400).Draw(t, "body")
	}
	m.answer = Answer{a.Status, a.Text, bytes.Clone(a.Body)}
	waits := m.e.waiters
	lent := rapid.Bool().Draw(t, "lent")
	x.s.Finish(m.e, a, lent)
	if lent {
		clear(a.Body)
	}
	m.finished = true
	if waits == nil {
		return // no copy arrived meanwhile
	}
	select {
	case <-waits.Done:
	default:
		t.Fatalf("%v is finished, and who waits for it does not know", m.id)
	}
	if got := waits.Answer; got.Status != m.answer.Status || got.Text != m.answer.Text || !bytes.Equal(got.Body, m.answer.Body) {
		t.Fatalf("%v is answered with %+v, and it came to %+v", m.id, got, m.answer)
	}
}

// cancel has a caller give up.
func (x *seenMachine) cancel(t *rapid.T) {
	m := x.any(t)
	running := x.s.Cancel("x", m.id)
	if atWork := m.e != nil && !m.finished; running && !atWork || !running && atWork && m.crowds == x.crowds {
		t.Fatalf("%v was at the handler: %v, want %v", m.id, running, atWork)
	}
	if m.e == nil {
		m.cancelled, m.crowds = true, x.crowds
	} else if running && m.e.Context.Err() == nil {
		t.Fatalf("%v was cancelled, and its handler does not know", m.id)
	}
}

// crowd has so many others heard of that the senders are forgotten.
func (x *seenMachine) crowd(t *rapid.T) {
	if rapid.IntRange(0, 9).Draw(t, "rarely") > 0 {
		t.Skip("not now")
	}
	for range 2 * testSenders {
		x.strangers++
		x.s.First("x", codec.NewID(1000+x.strangers, 1))
	}
	x.crowds++
}

// TestSeenModel: whatever comes in whatever order, no message is handled twice, and an
// answer is that of the message.
func TestSeenModel(t *testing.T) {
	property.Check(t, 100, func(t *rapid.T) {
		x := &seenMachine{s: Seen{limit: testSenders}}
		x.s.Start(time.Now())
		x.next = [3]uint64{1, 1 << 40, 1<<63 - 100*seenWindow}
		t.Repeat(map[string]func(*rapid.T){
			"send": x.send, "arrive": x.arrive, "arrive again": x.arrive, "finish": x.finish, "cancel": x.cancel, "crowd": x.crowd,
			"": func(t *rapid.T) {
				if n := len(x.s.senders); n > testSenders {
					t.Fatalf("%d senders are remembered", n)
				}
			},
		})
	})
}
