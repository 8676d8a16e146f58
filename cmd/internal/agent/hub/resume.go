package hub

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/timeout"
)

// This file brings stored jobs back to a client that has lost its connection and still works on them. The client
// recognizes a job by its ID, and does not run it again. There are two ways:
//
//   - The hub holds the jobs of a lost listener for a moment, and hands them over to the one with the same secret.
//     Their senders notice nothing.
//   - After a restart, or at another agent, the senders bring the jobs again. A listener names those that it holds, and is
//     preferred for them. That takes no job from anybody, so it needs no secret.

// reconnectWindow is how long the clients of an agent take to return, after the first. They pause for a second at most.
const reconnectWindow = 2 * time.Second

// maxOrphans bounds Hub.orphans. Beyond it any one is forgotten.
const maxOrphans = 4096

// resumption is the part of a listener that this file uses.
type resumption struct {
	expected          map[string]bool // IDs of the jobs that its client holds, until they come
	reconnectDeadline time.Time       // zero unless it has returned and found no predecessor
	release           *time.Timer     // of its jobs; nil unless they are held
}

// lose is detach for a listener whose client may return.
func (h *Hub) lose(l *listener) {
	h.mu.Lock()
	defer h.unlock(nil)
	// Supervisors routinely kill a worker that drains for too long, which is not the fault of its jobs.
	l.hasCrashed = l.drain == nil
	hasJobs := slices.ContainsFunc(slices.Collect(maps.Values(l.given)), (*delivery).isResumable)
	if hasJobs && l.presence == serving && l.opts.ReturnTime > 0 {
		l.release = time.AfterFunc(l.opts.ReturnTime, func() {
			h.mu.Lock()
			defer h.unlock(nil)
			h.releaseJobsLocked(l, errListenerGone)
		})
	}
	h.detachLocked(l)
}

// isResumable reports whether d is a stored job that is still wanted or was told to stop, at a client that keeps such jobs.
func (d *delivery) isResumable() bool {
	return d.to.opts.Resume != "" && d.msg.Kind == api.KindOutbox && (d.msg.at == d || d.stopped != nil)
}

// isRemoteJob reports whether d is a stored job that goes on when the network loses its cancel. Its sender hears
// that it was cancelled only once the client has answered.
func (d *delivery) isRemoteJob() bool {
	return d.to.opts.Resume != "" && d.to.opts.ReturnTime > 0 && d.to.role == answers && d.msg.Kind == api.KindOutbox
}

// endRemoteJobLocked notes whether a job may go on after d has ended with err.
func (h *Hub) endRemoteJobLocked(d *delivery, err error) {
	id, secret := d.msg.ID, d.to.opts.Resume
	switch holder := h.orphans[id]; {
	case err == errUnseen:
	case err == errListenerGone || err == ErrStopping:
		for other := range h.orphans {
			if len(h.orphans) < maxOrphans {
				break
			}
			delete(h.orphans, other)
		}
		h.orphans[id] = cmp.Or(holder, secret)
	case holder == secret:
		delete(h.orphans, id)
	}
	timeout.SetRemote(d.msg.ctx, h.orphans[id] != "")
}

// isOrphan reports whether an earlier attempt of a job may still run at a remote client.
func (h *Hub) isOrphan(id string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.orphans[id] != ""
}

// releaseJobsLocked fails the jobs that are held for the ended listener l, and forgets its secret.
func (h *Hub) releaseJobsLocked(l *listener, err error) {
	if l.release != nil {
		l.release.Stop()
		l.release = nil
	}
	if h.bySecret[l.opts.Resume] == l {
		delete(h.bySecret, l.opts.Resume)
	}
	h.failGivenLocked(l, err)
	l.overdue.stop()
}

// resumeLocked gives the new listener l the jobs of its predecessor, and notes those that it expects.
func (h *Hub) resumeLocked(l *listener) {
	if l.opts.Resume == "" {
		return
	}
	l.expected = make(map[string]bool)
	for _, id := range l.opts.Held {
		l.expected[id] = true
	}
	if old := h.bySecret[l.opts.Resume]; old != nil {
		latest := make(map[string]uint64) // attempt of each job
		for seq, d := range old.given {
			latest[d.msg.ID] = max(latest[d.msg.ID], seq)
		}
		for _, seq := range slices.Sorted(maps.Values(latest)) {
			h.handOverLocked(old.given[seq], l)
		}
		h.detachLocked(old) // a client may know of a broken connection before the agent does
		h.releaseJobsLocked(old, errListenerGone)
	} else if l.opts.Held != nil {
		l.reconnectDeadline = time.Now().Add(reconnectWindow)
	}
	h.bySecret[l.opts.Resume] = l
}

// handOverLocked moves d to l, if l could have got it anyway. The job keeps its time limit. It counts as sent
// from the start, since the client may have run it. A job that was told to stop moves only to a client that
// still holds it, and so has missed that.
func (h *Hub) handOverLocked(d *delivery, l *listener) {
	old, m := d.to, d.msg
	if !d.isResumable() || !l.matches(m) || !h.reaches(m.Group, l.opts.Groups) {
		return
	}
	if d.stopped != nil && !l.expected[m.ID] {
		return
	}
	delete(old.given, d.seq)
	old.bytes -= d.size()
	d.leavePool()

	d.to = l
	l.enter(d)
	l.given[d.seq] = d
	l.notes = append(l.notes, d.event())
	if d.stopped != nil {
		l.noteAbandoned(d)
		l.sendCancel(d, d.stopped.answered.Error())
	}
	delete(l.expected, m.ID)
	if !d.due.IsZero() {
		h.expectAnswerLocked(d, d.due)
	}
}

// holderOf returns the listener whose client holds the job m, or nil. It needs no free slot, since nothing new runs.
func holderOf(a *audience, m *message) *listener {
	if m.Kind != api.KindOutbox {
		return nil
	}
	return a.find(func(l *listener) bool { return l.expected[m.ID] && l.presence == serving })
}

// timeToAwaitHolder returns how long the job m should wait for its holder, because all its listeners have only just returned.
// The first to return would otherwise get the jobs of the others.
func (h *Hub) timeToAwaitHolder(m *message) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	a := h.audienceOfLocked(m.Group, m.Topic)
	oldest := a.find(func(l *listener) bool { return l.role == answers && l.presence == serving })
	if oldest == nil || holderOf(a, m) != nil {
		return 0
	}
	return time.Until(oldest.reconnectDeadline)
}
