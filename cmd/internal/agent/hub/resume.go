package hub

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/timeout"
)

// This file returns stored jobs to a client that lost its connection but is still working on them. The client
// recognizes a job by its ID and does not run it again. There are two mechanisms:
//
//   - The hub briefly holds the jobs of a disconnected listener, and transfers them to a new listener with the same
//     secret. Their senders notice nothing.
//   - After a restart, or at another agent, the senders deliver the jobs again. A listener lists the jobs that it
//     holds, and the hub prefers that listener for them. This takes no job away from another listener, so it needs no
//     secret.

// reconnectWindow is how long the hub waits for other clients after the first one has reconnected. It exceeds a
// client's maximum backoff of one second.
const reconnectWindow = 2 * time.Second

// maxOrphans bounds Hub.orphans. Beyond it, an arbitrary entry is dropped.
const maxOrphans = 4096

type resumption struct {
	expected map[string]bool // IDs of the jobs that its client holds and that have not been redelivered yet
	// reconnectDeadline is when reconnectWindow expires. It is set only if the client reconnected and the hub does not
	// know its earlier listener.
	reconnectDeadline time.Time
	release           *time.Timer // fails the jobs held for a disconnected client; nil if there are none
}

// lose detaches a listener whose connection broke. It may hold the listener's stored jobs until the client reconnects.
func (h *Hub) lose(l *listener) {
	h.mu.Lock()
	defer h.unlock(nil)
	// A disconnect during a drain is not a crash, because supervisors routinely kill a worker that drains for too long.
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

// isResumable reports whether d can be handed to its client again after a reconnect.
func (d *delivery) isResumable() bool {
	return d.to.opts.Resume != "" && d.msg.Kind == api.KindOutbox && (d.msg.at == d || d.stopped != nil)
}

// isRemoteJob reports whether d is a stored job at a remote client. Such a job keeps running if the network loses its
// cancellation, so the hub confirms a cancellation to the sender only after the client has answered.
func (d *delivery) isRemoteJob() bool {
	return d.to.opts.Resume != "" && d.to.opts.ReturnTime > 0 && d.to.role == answers && d.msg.Kind == api.KindOutbox
}

// endRemoteJobLocked records whether the job may still be running after d finished with err.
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

// isOrphan reports whether an earlier attempt of a job may still be running at a remote client.
func (h *Hub) isOrphan(id string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.orphans[id] != ""
}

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

// resumeLocked gives the new listener l the jobs of the earlier listener with the same secret.
func (h *Hub) resumeLocked(l *listener) {
	if l.opts.Resume == "" {
		return
	}
	l.expected = make(map[string]bool)
	for _, id := range l.opts.Held {
		l.expected[id] = true
	}
	if old := h.bySecret[l.opts.Resume]; old != nil {
		latest := make(map[string]uint64) // sequence number of each job's latest attempt
		for seq, d := range old.given {
			latest[d.msg.ID] = max(latest[d.msg.ID], seq)
		}
		for _, seq := range slices.Sorted(maps.Values(latest)) {
			h.handOverLocked(old.given[seq], l)
		}
		h.detachLocked(old) // old may still be attached if the client noticed the broken connection first
		h.releaseJobsLocked(old, errListenerGone)
	} else if l.opts.Held != nil {
		l.reconnectDeadline = time.Now().Add(reconnectWindow)
	}
	h.bySecret[l.opts.Resume] = l
}

// handOverLocked moves d to l if l's topics and groups match. The job keeps its deadline, and counts as already sent
// because the client may have run it. A job that was told to stop is moved only if the client still holds it, which
// means that the client missed the cancellation.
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

// holderOf returns the listener whose client holds the job m, or nil. That listener needs no free slot, because the
// job is already running.
func holderOf(a *audience, m *message) *listener {
	if m.Kind != api.KindOutbox {
		return nil
	}
	return a.find(func(l *listener) bool { return l.expected[m.ID] && l.presence == serving })
}

// timeToAwaitHolder returns how long to delay the job m, in case the client that is still running it is about to
// reconnect. The delay applies only if all of m's listeners have just reconnected. Without it, the first client to
// reconnect would get the other clients' jobs.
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
