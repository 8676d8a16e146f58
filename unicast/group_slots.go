package unicast

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
)

// Limit returns a Handler that runs h for at most n messages concurrently. A value of n below 1 is treated as
// 1.
//
// While all n slots are in use, messages for the node's groups go to other members. Messages addressed to the
// node by name wait for a slot, and take turns with the senders of group messages. A member without a limit is
// always considered free. Streams do not use slots.
//
// Under overload, a Send or Request is shed once it can no longer finish before its deadline. It fails with [ErrBusy]
// and the Outcome NotDelivered, and the slots go to calls that can still succeed. Senders also shed calls
// to a handler without a Limit; see Config.InFlight.
//
// Limit can wrap a whole [Mux] or individual routes. If limits are nested, load balancing uses the outermost.
func Limit(n int, h Handler) Handler { return &limited{NewSlots(max(n, 1)), h} }

type limited struct {
	slots *Slots
	next  Handler
}

func (l *limited) Unwrap() Handler          { return l.next }
func (l *limited) Slots(_, _ string) *Slots { return l.slots }

func (l *limited) Handle(ctx context.Context, m Message) ([]byte, error) {
	release, err := l.slots.acquire(ctx, m.Topic)
	if err != nil {
		return nil, err
	}
	defer release()
	return l.next.Handle(ctx, m)
}

// Limiter is a [Handler] whose capacity changes over time or depends on the message. For a fixed capacity, use
// [Limit].
//
// For a message to a group, the Messenger acquires a slot before it calls Handle. For other messages, Handle
// must acquire one with [Slots.Acquire]. A Limiter can provide the values for [Messenger.GroupStats] with this
// optional method:
//
//	GroupLoad(group string) (slots, running int, lines []*Slots)
type Limiter interface {
	// Slots returns the slots for a message on topic to group, or nil for no limit.
	// It is called concurrently and must not block.
	Slots(group, topic string) *Slots
}

// Slots is a resizable semaphore that limits how many messages are handled concurrently. Its methods are safe
// for concurrent use.
type Slots struct{ state jobs.Slots }

// NewSlots returns n free slots.
func NewSlots(n int) *Slots {
	s := new(Slots)
	s.Resize(n)
	return s
}

// Resize sets the number of slots, which may be 0. Running handlers continue.
func (s *Slots) Resize(n int) { s.state.Resize(n) }

// Acquire waits for a slot. The caller must then call release exactly once. If ctx is done first, or its message
// is shed as described at [Limit], the error matches [ErrBusy]. Acquire succeeds without using a slot if s is nil,
// or if ctx belongs to a message that already holds a slot of s.
func (s *Slots) Acquire(ctx context.Context) (release func(), err error) { return s.acquire(ctx, "") }

func (s *Slots) acquire(ctx context.Context, topic string) (release func(), err error) {
	if s == nil || jobOf(ctx).slots == &s.state {
		return func() {}, nil
	}
	release, err = s.state.Acquire(ctx, topic)
	if err != nil {
		return nil, limitError(&s.state, err)
	}
	return release, nil
}

func limitError(slots *jobs.Slots, cause error) error {
	size, _ := slots.Load()
	return fmt.Errorf("%w: the handler is at its limit of %s: %w", ErrBusy, display.Count(size, "slot"), cause)
}

func (s *Slots) unwrap() *jobs.Slots {
	if s == nil {
		return nil
	}
	return &s.state
}

type heldSlot struct {
	slots    *jobs.Slots // nil if there is no limit
	count    *groupCounters
	begun    time.Time
	released atomic.Bool
}

func (h *heldSlot) Free() { h.release(max(time.Since(h.begun), time.Microsecond)) }

// release frees the slot. Only the first call has an effect. took is the job's duration, or 0 to leave it out of the
// slot statistics.
func (h *heldSlot) release(took time.Duration) {
	if h.released.Swap(true) {
		return
	}
	h.count.running.Add(-1)
	if h.slots != nil {
		h.slots.Finish(took)
	}
}

// handlerSlots returns the slots that limit the Handler's concurrency for messages with the given group and topic. It
// returns nil if there is no limit.
func (m *Messenger) handlerSlots(group, topic string) *Slots {
	for h := m.handler; ; {
		if l, ok := h.(Limiter); ok {
			if s := l.Slots(group, topic); s != nil {
				return s
			}
		}
		switch x := h.(type) {
		case *Mux:
			h = x.handlers.find(topic)
		case wrapper:
			h = x.Unwrap()
		default:
			return nil
		}
	}
}

type reservedSlots struct {
	Limiter
	start wiring.JobStarter
}

// ReserveSlots makes jobs that are sent to a reserved topic use the slots of l instead of the Handler's slots.
// Passing nil restores the default. If start is not nil, the jobs from other nodes go to it instead of the topic's
// function.
func (a messengerAPI) ReserveSlots(topic string, l Limiter, start wiring.JobStarter) {
	if l == nil {
		a.groups.limiters.Delete(topic)
	} else {
		a.groups.limiters.Store(topic, reservedSlots{l, start})
	}
}
