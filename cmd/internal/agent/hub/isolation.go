package hub

import (
	"context"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
)

// This file isolates a stored job that may have crashed a worker, by reserving a worker process for that job. A
// reserved process gets no other stored jobs. It still gets all other messages, because their senders cannot wait for a
// long job.

// process is the state that the listeners of one client share. The Hub's mutex guards it.
type process struct {
	reservedBy *listener      // the listener that gets the isolated job, or nil
	isDraining bool           // the isolated job is waiting for the process's other jobs to finish
	changed    await.Notifier // notified when a listener changes during a reservation
}

func (l *listener) isUnreserved() bool { return l.process.reservedBy == nil }

func (h *Hub) joinProcessLocked(l *listener) {
	if l.opts.Process == nil {
		return
	}
	for other := range h.index.all() {
		if other.opts.Process == l.opts.Process {
			l.process = other.process
			return
		}
	}
}

func (h *Hub) IsReserved(group, topic string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.isolated) == 0 {
		return false
	}
	a := h.audienceOfLocked(group, topic)
	return a.find((*listener).isServingHandler) != nil &&
		a.find(func(l *listener) bool { return l.isServingHandler() && l.isUnreserved() }) == nil
}

func (h *Hub) Isolate(ctx context.Context, id, group, topic string) (release func(), err error) {
	m := newMessage(ctx, api.Message{Kind: api.KindOutbox, ID: id, Group: group, Topic: topic})
	if pause := h.timeToAwaitHolder(m); pause > 0 && !await.Sleep(ctx, pause) {
		return nil, context.Cause(ctx)
	}
	l, err := h.reserve(m)
	if err != nil {
		return nil, err
	}
	if l == nil {
		return func() {}, nil // HandleOutbox prints the job, or explains why no listener takes it
	}
	release = func() {
		h.mu.Lock()
		defer h.unlock(nil)
		delete(h.isolated, id)
		l.process.reservedBy = nil
		h.touchProcessLocked(l.process)
	}
	if !h.awaitIdle(ctx, l) {
		release()
		return nil, context.Cause(ctx)
	}
	return release, nil
}

// reserve picks a listener for the isolated job m and reserves its process, preferring the process with the fewest
// jobs. It returns an error if the suitable listeners are all busy, and nil, nil if there are none.
func (h *Hub) reserve(m *message) (best *listener, err error) {
	h.mu.Lock()
	defer h.unlock(nil)
	a := h.audienceOfLocked(m.Group, m.Topic)
	if holderOf(a, m) != nil {
		return nil, wiring.ErrWorkerSurvived
	}
	var fewest int
	for _, l := range a.listeners {
		if !l.isServingHandler() || l.abandoned[m.lineage()] != nil {
			continue
		}
		if !l.isUnreserved() || l.capacity() <= len(l.abandoned) {
			err = errNoSlot
			continue
		}
		if jobs := h.jobsInLocked(l.process); best == nil || jobs < fewest {
			best, fewest = l, jobs
		}
	}
	if best == nil {
		return nil, err
	}
	h.isolated[m.ID] = best
	best.process.reservedBy, best.process.isDraining = best, true
	h.touchProcessLocked(best.process)
	h.rerouteLocked(func(m *message) bool { return m.Kind == api.KindOutbox && m.stage == queued })
	return best, nil
}

func (h *Hub) awaitIdle(ctx context.Context, l *listener) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	p := l.process
	isIdle := p.changed.Await(&h.mu, ctx.Done(), nil, func() bool { return l.presence != serving || h.jobsInLocked(p) == 0 })
	p.isDraining = false
	return isIdle
}

// jobsInLocked counts the stored jobs in p, except for those that have already failed and may never return.
func (h *Hub) jobsInLocked(p *process) (n int) {
	count := func(d *delivery) {
		if d.msg.Kind == api.KindOutbox && d.msg.at == d {
			n++
		}
	}
	for l := range h.index.all() {
		if l.process != p {
			continue
		}
		for _, d := range l.unsent {
			count(d)
		}
		for _, d := range l.given {
			count(d)
		}
	}
	return n
}

func (h *Hub) touchProcessLocked(p *process) {
	for l := range h.index.all() {
		if l.process == p {
			h.touchLocked(l)
		}
	}
}
