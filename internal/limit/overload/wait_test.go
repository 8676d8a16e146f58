package overload

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

// machine applies each action to a Rule and to its model.
type machine struct {
	rule    Rule
	model   model
	waits   map[*call]*Wait
	running []*call
	expired sync.Map // set of the Waits whose expire function was called
}

var (
	anyTopic   = rapid.SampledFrom([]string{"", "a", "b"})
	anyTimeout = rapid.SampledFrom([]time.Duration{1600 * ms, 1200 * ms, 800 * ms, 160 * ms, 3200 * ms})
	anyService = rapid.SampledFrom([]time.Duration{160 * ms, 320 * ms, 10 * ms, 1500 * ms})
	anyPause   = rapid.SampledFrom([]time.Duration{100 * ms, 400 * ms, 800 * ms, 10 * ms, 1600 * ms, 8 * time.Second, 30 * time.Second})
)

func (m *machine) observe(t *rapid.T) {
	topic, took := anyTopic.Draw(t, "topic"), anyService.Draw(t, "took")
	for range rapid.IntRange(1, 4).Draw(t, "count") {
		m.rule.Observe(topic, time.Now(), took)
		m.model.observe(topic, took)
	}
}

func (m *machine) enqueue(t *rapid.T) {
	c := &call{topic: anyTopic.Draw(t, "topic"), arrived: time.Now(), timeout: anyTimeout.Draw(t, "timeout")}
	margin := rapid.SampledFrom([]time.Duration{0, 50 * ms}).Draw(t, "margin")
	deadline := Deadline{At: c.arrived.Add(c.timeout + margin), Margin: margin}
	m.waits[c] = m.rule.Enqueue(c.topic, c.arrived, deadline, func(w *Wait) { m.expired.Store(w, true) })
	m.model.enqueue(c, margin)
}

func (m *machine) bypass(t *rapid.T) {
	c := &call{arrived: time.Now(), started: time.Now(), timeout: anyTimeout.Draw(t, "timeout")}
	m.waits[c], m.running = m.startedWait(c.timeout), append(m.running, c)
}

// startedWait returns the Wait of a call that starts as it arrives.
func (m *machine) startedWait(timeout time.Duration) *Wait {
	return &Wait{rule: &m.rule, arrived: time.Now(), started: time.Now(), timeout: timeout}
}

func drawCall(t *rapid.T, calls []*call) (c *call, others []*call) {
	if len(calls) == 0 {
		t.Skip("there is no such call")
	}
	i := rapid.IntRange(0, len(calls)-1).Draw(t, "call")
	return calls[i], slices.Delete(slices.Clone(calls), i, i+1)
}

func (m *machine) start(t *rapid.T) {
	c, others := drawCall(t, m.model.waiting)
	got, want := m.waits[c].Start(time.Now()), m.model.timeLeft(c, time.Now()) > 0
	waited := time.Since(c.arrived)
	switch {
	case !got && waited < c.timeout/16, !got && waited < c.timeout && m.model.lastLoss.at.IsZero():
		t.Fatalf("%+v was shed after %v, want that only after a loss and a sixteenth of its timeout", c, waited)
	case got != want, got && waited >= c.timeout:
		t.Fatalf("%+v may start after %v: got %v, want %v", c, waited, got, want)
	case got:
		c.started, m.model.waiting, m.running = time.Now(), others, append(m.running, c)
		m.model.lossAverage -= m.model.lossAverage / 64
	}
}

func (m *machine) leave(t *rapid.T) {
	c, others := drawCall(t, m.model.waiting)
	cause := rapid.SampledFrom([]error{context.DeadlineExceeded, ErrShed, context.Canceled}).Draw(t, "cause")
	got := m.waits[c].Leave(cause)
	isLost := cause != context.Canceled && m.model.timeLeft(c, time.Now()) == 0
	if isLost {
		m.model.lose(c.timeout)
	}
	m.model.waiting = others
	if wantWrapped := isLost && cause != ErrShed; !errors.Is(got, cause) || wantWrapped != (got != cause) || isLost && !errors.Is(got, ErrShed) {
		t.Fatalf("Leave(%v) = %v, want the cause, and ErrShed if the call is lost (%v)", cause, got, isLost)
	}
	m.waits[c].Finish(time.Now()) // must have no effect
	if m.waits[c].IsWaiting() {
		t.Fatal("a call that has left is still waiting")
	}
}

func (m *machine) finish(t *rapid.T) {
	var c *call
	c, m.running = drawCall(t, m.running)
	m.waits[c].Finish(time.Now())
	m.model.finish(c)
}

func (m *machine) shedElsewhere(t *rapid.T) {
	timeout := anyTimeout.Draw(t, "timeout")
	for range rapid.SampledFrom([]int{1, 20}).Draw(t, "count") {
		m.startedWait(timeout).ShedElsewhere(time.Now())
		m.model.lose(timeout)
	}
}

func (m *machine) observeTimeout(t *rapid.T) {
	topic := anyTopic.Draw(t, "topic")
	shortBy := rapid.SampledFrom([]time.Duration{1, 0}).Draw(t, "shortBy")
	m.rule.ObserveTimeout(topic, m.model.serviceOf(topic).within(2)-shortBy, time.Now())
	if shortBy > 0 {
		m.model.lateStart = time.Now()
	}
}

func (m *machine) wait(t *rapid.T) {
	time.Sleep(anyPause.Draw(t, "pause"))
}

func (m *machine) check(t *rapid.T) {
	synctest.Wait()
	m.model.fireTimers()
	for _, c := range m.model.waiting {
		if _, got := m.expired.Load(m.waits[c]); got != c.expired || !m.waits[c].IsWaiting() {
			t.Fatalf("%+v has expired after %v: got %v, want %v", c, time.Since(c.arrived), got, c.expired)
		}
		m.checkCutoffs(t, c)
	}
	for _, topic := range []string{"", "a", "b"} {
		usual := m.model.serviceOf(topic).within(2)
		if got := m.rule.Usual(topic); got != usual {
			t.Fatalf("Usual(%q) = %v, want %v", topic, got, usual)
		}
		forgotten := m.model.lateStart.Add(30*time.Second + 5*usual)
		for _, now := range []time.Time{time.Now(), later(time.Now(), forgotten.Add(-1)), later(time.Now(), forgotten)} {
			got := [2]bool{m.rule.IsTooLate(topic, usual-1, now), m.rule.IsTooLate(topic, usual, now)}
			if want := [2]bool{now.Before(forgotten), false}; got != want {
				t.Fatalf("with just under and exactly the usual time, IsTooLate is %v, want %v", got, want)
			}
		}
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// checkCutoffs compares c's maximum waits with the model's. It does so now, and at and just after each measurement's
// expiry.
func (m *machine) checkCutoffs(t *rapid.T, c *call) {
	s, lostAt := m.model.serviceOf(c.topic), m.model.lastLoss.at
	remembered := 30*time.Second + c.timeout
	for _, instant := range []time.Time{{}, lostAt.Add(5 * c.timeout), lostAt.Add(remembered), s.measured.Add(s.mean + remembered)} {
		now := later(time.Now(), instant)
		for _, now := range []time.Time{now, now.Add(ms)} {
			m.rule.mu.Lock()
			contested, alone := m.rule.maxWaitLocked(m.waits[c], now)
			m.rule.mu.Unlock()
			if wantContested, wantAlone := m.model.maxWait(c, now, true), m.model.maxWait(c, now, false); contested != wantContested || alone != wantAlone {
				t.Fatalf("%+v may wait %v if contested and %v if not, want %v and %v", c, contested, alone, wantContested, wantAlone)
			}
		}
	}
}

func TestCallsAreShedAsTheEvidenceOfOverloadRequires(t *testing.T) {
	property.Check(t, 1000, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			m := &machine{model: model{service: make(map[string]*serviceTime)}, waits: make(map[*call]*Wait)}
			m.observe(t)
			m.enqueue(t)
			t.Repeat(map[string]func(*rapid.T){
				"arrive": m.enqueue, "bypass": m.bypass, "start": m.start, "leave": m.leave, "finish": m.finish,
				"observe": m.observe, "shedElsewhere": m.shedElsewhere, "observeTimeout": m.observeTimeout,
				"advance": m.wait, "": m.check,
			})
		})
	})
}
