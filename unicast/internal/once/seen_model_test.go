package once

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"pgregory.net/rapid"
)

// modelSenders is the limit of senders in the model. It is small, so that evictions are cheap.
const modelSenders = 16

// A callStream is one sequence number space of one sender instance.
type callStream struct {
	from     string
	instance uint64
	next     uint64

	top   uint64 // the highest number that the receiver has seen in this epoch
	epoch int    // increases when the receiver loses the window, by an eviction or a restart
}

// A call is the model of one message.
type call struct {
	*callStream
	id   codec.ID
	kind codec.Kind
	sent time.Time

	usedIn     int  // the epoch in which a copy or a cancellation last arrived; 0 if none has
	handledIn  int  // the epoch in which the handler last started; 0 if it never has
	run        *Run // while the handler runs
	waiters    *Waiters
	answer     Answer
	isInWindow bool // the answer may be stored as a bit of the window
}

func (c *call) isRunning() bool { return c.run != nil && c.handledIn == c.epoch }

func (c *call) noteArrival() { c.usedIn, c.top = c.epoch, max(c.top, c.id.Seq()) }

// A seenMachine delivers copies of calls in any order, while windows slide, senders are evicted and the receiver
// restarts.
type seenMachine struct {
	seen      *Seen
	streams   []*callStream
	calls     []*call
	lastLoss  time.Time // of the latest eviction or restart
	instances uint64    // the number of instances that floods have introduced
}

func newSeenMachine() *seenMachine {
	m := &seenMachine{seen: new(Seen), streams: []*callStream{
		{from: "a", instance: 1, epoch: 1},
		{from: "a", instance: 1, epoch: 1, next: BulkSeq(0, 0)},
		{from: "a", instance: 1, epoch: 1, next: BulkSeq(7, 0)},
		{from: "a", instance: 65, epoch: 1},
		{from: "b", instance: 1, epoch: 1, next: 1 << 62},
	}}
	m.seen.Start(time.Now())
	return m
}

func newRun() *Run {
	return &Run{Context: &await.Lazy{Parent: context.Background(), Until: time.Now().Add(24 * time.Hour)}}
}

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

func (m *seenMachine) drawCall(t *rapid.T) *call {
	if len(m.calls) == 0 {
		t.Skip("nothing was sent")
	}
	return m.calls[len(m.calls)-1-rapid.IntRange(0, len(m.calls)-1).Draw(t, "calls back")]
}

// send creates a call, whose first copy may arrive immediately.
func (m *seenMachine) send(t *rapid.T) {
	s := m.streams[rapid.IntRange(0, len(m.streams)-1).Draw(t, "stream")]
	s.next += max(1, rapid.SampledFrom(distances).Draw(t, "distance"))
	kind := rapid.SampledFrom([]codec.Kind{codec.KindSend, codec.KindRequest}).Draw(t, "kind")
	c := &call{callStream: s, id: wirefmt.NewID(s.instance, s.next), kind: kind, sent: time.Now()}
	m.calls = append(m.calls, c)
	if rapid.IntRange(0, 3).Draw(t, "delay") < 3 {
		m.deliver(t, c, wirefmt.Extras{})
	}
}

// deliverCopy delivers a delayed original, or a retry whose stated age excludes its time in transit.
func (m *seenMachine) deliverCopy(t *rapid.T) {
	c := m.drawCall(t)
	var extras wirefmt.Extras
	if rapid.IntRange(0, 3).Draw(t, "copy") < 3 {
		transit := rapid.SampledFrom([]time.Duration{0, MaxTransit - time.Millisecond}).Draw(t, "transit")
		extras = wirefmt.Extras{Resent: true, Age: max(0, time.Since(c.sent)-transit) + time.Millisecond}
	}
	m.deliver(t, c, extras)
}

func (m *seenMachine) deliver(t *rapid.T, c *call, extras wirefmt.Extras) {
	env, run := &wirefmt.Envelope{Kind: c.kind, ID: c.id, From: c.from, Extras: extras}, newRun()
	got, waiters, answer := m.seen.Begin(run, env)
	want, mayBeForgotten := m.expect(c, extras)
	if got != want && (got != IsForgotten || !mayBeForgotten) {
		t.Fatalf("%+v with %+v: got progress %d, want %d", c, extras, got, want)
	}
	c.noteArrival()
	switch got {
	case IsNew:
		c.handledIn, c.run, c.waiters = c.epoch, run, nil
	case IsRunning:
		if waiters == nil || c.waiters != nil && waiters != c.waiters {
			t.Fatalf("%v: got the waiters %p, want the same for all copies", c.id, waiters)
		}
		c.waiters = waiters
	case IsAnswered:
		if !sameAnswer(answer, c.answer) {
			t.Fatalf("%v: got the answer %+v, want %+v", c.id, answer, c.answer)
		}
	}
}

// expect returns the progress of a copy, and whether the limits of the receiver also permit IsForgotten.
func (m *seenMachine) expect(c *call, extras wirefmt.Extras) (want Progress, mayBeForgotten bool) {
	mayBeLate := c.top >= c.id.Seq()+seenWindow
	switch {
	case c.isRunning():
		return IsRunning, false
	case c.handledIn == c.epoch:
		return IsAnswered, c.isInWindow && mayBeLate
	case c.usedIn == c.epoch, c.top >= c.id.Seq()+ringSize:
		return IsForgotten, false
	case c.handledIn != 0 && extras.Resent:
		// The window is lost, so only the age prevents a second run. An original has no age, so one that is delayed
		// this long is the only exception to the guarantee.
		return IsForgotten, false
	}
	return IsNew, mayBeLate || extras.Resent && extras.Age+MaxTransit > time.Since(m.lastLoss)
}

func (m *seenMachine) finish(t *rapid.T) {
	running := slices.DeleteFunc(slices.Clone(m.calls), func(c *call) bool { return c.run == nil })
	if len(running) == 0 {
		t.Skip("no handler is running")
	}
	c := running[rapid.IntRange(0, len(running)-1).Draw(t, "handler")]
	body := rapid.SampledFrom([][]byte{nil, {}, []byte(c.id.String())}).Draw(t, "body")
	c.answer = Answer{Status: wirefmt.StatusOK, Body: body}
	if rapid.IntRange(0, 3).Draw(t, "result") == 3 {
		c.answer = Answer{Status: wirefmt.StatusHandlerError, Text: c.id.String()}
	}
	given, isLent := c.answer, rapid.Bool().Draw(t, "lent")
	given.Body = bytes.Clone(given.Body)
	m.seen.Finish(c.run, given, isLent)
	if isLent {
		clear(given.Body)
	}
	if c.waiters != nil && (!isClosed(c.waiters.Done) || !sameAnswer(c.waiters.Answer, c.answer)) {
		t.Fatalf("%v: the waiters got %+v (done: %v), want %+v", c.id, c.waiters.Answer, isClosed(c.waiters.Done), c.answer)
	}
	c.run = nil
	c.isInWindow = c.answer.Status == wirefmt.StatusOK && c.answer.Body == nil && c.top < c.id.Seq()+ringSize
}

func (m *seenMachine) cancel(t *rapid.T) {
	c := m.drawCall(t)
	if got, want := m.seen.Cancel(c.from, c.id), c.isRunning(); got != want {
		t.Fatalf("%v: got running = %v, want %v", c.id, got, want)
	}
	if c.isRunning() && c.run.Context.Err() == nil {
		t.Fatalf("%v: got a live context, want a canceled one", c.id)
	}
	c.noteArrival()
}

func (m *seenMachine) sleep(t *rapid.T) {
	time.Sleep(rapid.SampledFrom([]time.Duration{time.Second, MaxTransit, time.Minute}).Draw(t, "duration"))
}

// disturb makes the receiver lose windows.
func (m *seenMachine) disturb(t *rapid.T) {
	switch rapid.SampledFrom([]string{"nothing", "nothing", "strangers", "instances", "reopen", "restart"}).Draw(t, "disturbance") {
	case "strangers":
		m.flood(func() string { return fmt.Sprint("stranger", m.instances) })
		m.lose("a", "b")
	case "instances":
		m.flood(func() string { return "a" })
		m.lose("a")
	case "reopen":
		m.restart(true)
	case "restart":
		time.Sleep(MaxTransit + time.Second)
		m.restart(false)
	}
}

// flood introduces enough senders that the result does not depend on the eviction order, which varies. For the same
// reason, the limit applies only during a flood.
func (m *seenMachine) flood(name func() string) {
	m.seen.limit = modelSenders
	for range 3 * modelSenders {
		time.Sleep(time.Millisecond)
		m.instances++
		m.seen.First(name(), wirefmt.NewID(1000+m.instances, 1))
	}
	m.seen.limit = 0
}

func (m *seenMachine) restart(isSameInstance bool) {
	m.seen = &Seen{Reopened: isSameInstance}
	m.seen.Start(time.Now())
	for _, c := range m.calls {
		c.run = nil
	}
	m.lose("a", "b")
}

// lose records that the receiver has lost the windows of some senders.
func (m *seenMachine) lose(senders ...string) {
	for _, s := range m.streams {
		if slices.Contains(senders, s.from) {
			s.top, s.epoch = 0, s.epoch+1
		}
	}
	m.lastLoss = time.Now()
}

// tick gives each action a distinct time.
func tick(*rapid.T) { time.Sleep(time.Millisecond) }

func TestCallIsHandledAtMostOnceAndCopiesGetSameAnswer(t *testing.T) {
	property.Check(t, testwait.Size(400, 4000), func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			m := newSeenMachine()
			actions := map[string]func(*rapid.T){
				"send": m.send, "copy": m.deliverCopy, "another copy": m.deliverCopy, "finish": m.finish, "": tick,
			}
			// Cases with one stream and no disturbance reach the states in which calls of one window interact.
			if rapid.Bool().Draw(t, "one stream") {
				m.streams = m.streams[:1]
			}
			if rapid.Bool().Draw(t, "disturbances") {
				actions["cancel"], actions["sleep"], actions["disturb"] = m.cancel, m.sleep, m.disturb
			}
			t.Repeat(actions)
		})
	})
}
