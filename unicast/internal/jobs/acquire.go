package jobs

import (
	"container/list"
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/wiring"
)

// localQueue holds the calls that wait for a slot on the member rather than on their sender, such as calls addressed to
// it by name. One ticket in the waiting list represents all of them, so together they get the share of one sender.
// Slots.mu guards it.
type localQueue struct {
	calls  list.List // *localCall values, oldest first
	ticket Ticket    // in the waiting list while calls is not empty
}

type localCall struct {
	wait   *overload.Wait
	entry  *list.Element // nil once the call has left the queue
	result chan error
}

// TryAcquire acquires a slot without blocking. If it returns true, the caller must call Finish.
func (s *Slots) TryAcquire() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waitList) > 0 || s.takenLocked() >= s.size {
		return false
	}
	s.running++
	return true
}

// Acquire waits for a slot, taking turns with the senders in the waiting list. It fails with the cause of ctx, or
// with overload.ErrShed if ctx belongs to a call that could not finish in time.
func (s *Slots) Acquire(ctx context.Context, topic string) (release func(), err error) {
	if s.TryAcquire() {
		return s.releaseFunc(ctx, topic), nil
	}
	caller, _ := wiring.CallerOf(ctx)
	c := s.enqueueLocal(topic, overload.DeadlineOf(caller))
	defer timeout.Pause(ctx)()
	select {
	case err = <-c.result:
	case <-ctx.Done():
		s.withdrawLocal(c, await.Cause(ctx))
		err = <-c.result // nil if a slot was granted at the same moment
	case <-caller.Done():
		s.withdrawLocal(c, await.Cause(caller))
		err = <-c.result
	}
	if err != nil {
		return nil, err
	}
	return func() {
		c.wait.Finish(time.Now())
		s.Finish(0)
	}, nil
}

func (s *Slots) releaseFunc(ctx context.Context, topic string) func() {
	if !s.rule.WantsSample() {
		return func() { s.Finish(0) }
	}
	begun := time.Now()
	return func() {
		if ctx.Err() == nil {
			s.rule.Observe(topic, begun, time.Since(begun))
		}
		s.Finish(0)
	}
}

func (s *Slots) enqueueLocal(topic string, deadline overload.Deadline) *localCall {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &localCall{result: make(chan error, 1)}
	c.wait = s.rule.Enqueue(topic, time.Now(), deadline, func(*overload.Wait) { s.withdrawLocal(c, overload.ErrShed) })
	c.entry = s.local.calls.PushBack(c)
	if s.local.calls.Len() == 1 {
		s.waitList = append(s.waitList, &s.local.ticket)
		s.advanceLocked() // a slot may have become free since TryAcquire
	}
	return c
}

func (s *Slots) withdrawLocal(c *localCall, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.entry == nil {
		return
	}
	s.local.remove(c, c.wait.Leave(cause))
	if s.local.calls.Len() == 0 {
		s.waitList = slices.DeleteFunc(s.waitList, func(t *Ticket) bool { return t == &s.local.ticket })
		s.advanceLocked()
	}
}

// grantLocalLocked gives a free slot to the oldest local call that can still finish in time, and sheds older ones. The
// caller must have removed s.local.ticket from the waiting list.
func (s *Slots) grantLocalLocked() {
	q, now := &s.local, time.Now()
	for q.calls.Len() > 0 {
		c := q.calls.Front().Value.(*localCall)
		if c.wait.Start(now) {
			s.running++
			q.remove(c, nil)
			break
		}
		q.remove(c, c.wait.Leave(overload.ErrShed))
	}
	if q.calls.Len() > 0 {
		s.waitList = append(s.waitList, &q.ticket)
	}
}

func (q *localQueue) remove(c *localCall, result error) {
	q.calls.Remove(c.entry)
	c.entry = nil
	c.result <- result
}
