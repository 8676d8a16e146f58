package session

import (
	"context"
	"slices"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// This file implements admission control for large frames. While many remote clients are connected, each large frame
// must reserve memory in a largePool. Small frames need no reservation, so one client cannot block another's small
// frames.

const (
	// fewClients is the number of remote clients up to which large frames need no reservation, and each client may keep
	// large buffers. That saves a third of the CPU time.
	fewClients = 64

	largeBody = 16 << 10
)

func (s *session) mustConserveMemory() bool { return !s.IsLocal && s.Memory.remote.Load() > fewClients }

func (s *session) needsReservation(body []byte) bool {
	return len(body) > largeBody && s.mustConserveMemory()
}

// A largeFrame is a queued frame whose body is not copied into the output buffer.
type largeFrame struct {
	before      []byte // frames queued before this one, until the writer takes them
	pieces      frame.Pieces
	reservation *reservation

	ref        frame.Ref
	isReply    bool
	isStreamed bool // counted by output.abandon if it is not written
	isWritten  bool
}

func (a *attachment) queueLarge(ctx context.Context, seq uint64, m api.Message) bool {
	room := a.Memory.largeMessages
	p := room.take(ctx, a.holder, room.allocationFor(m.Body))
	if p == nil {
		return false
	}
	m.Body = p.body
	f := &largeFrame{pieces: frame.MessagePieces(a.ref, seq, &m, a.raw), reservation: p, ref: a.ref, isStreamed: m.ID == ""}
	a.out.lock()
	if a.out.closed || !a.isAnnounced.Load() {
		a.out.unlock()
		p.release()
		return false
	}
	a.out.addLargeLocked(f)
	return true
}

func (s *session) offerLargeValue(ctx context.Context, f *frame.FromAgent, value []byte) bool {
	room := s.Memory.largeMessages
	p := room.take(ctx, s.holder, room.allocationFor(value))
	if p == nil {
		return false
	}
	if !s.out.lockIfSpace(messageBacklog) {
		p.release()
		return false
	}
	s.out.addLargeLocked(&largeFrame{pieces: f.ValuePieces(p.body, s.raw), reservation: p, ref: f.Ref})
	s.out.unlockAndFlushSoon()
	return true
}

func (o *output) unparkLargeLocked(r parkedReply) {
	p := o.replyBuffer.large.takeNow(r.to.holder, allocation{size: len(r.body)})
	if p == nil {
		o.buf = r.loss("large replies for other clients are using the agent's memory; try again later").Append(o.buf)
		return
	}
	o.addLargeLocked(&largeFrame{pieces: r.pieces(), reservation: p, isReply: true})
}

func (o *output) hasLargeReplyLocked() bool {
	return slices.ContainsFunc(o.large, func(f *largeFrame) bool { return f.isReply })
}

func (o *output) addLargeLocked(f *largeFrame) {
	if len(o.buf) > 0 {
		f.before, o.buf = o.buf, nil
	}
	o.large = append(o.large, f)
	o.beforeLarge += len(f.before)
	o.largeBytes += f.reservation.size
}

func (o *output) takeLargeLocked() (b []byte) {
	f := o.large[0]
	if f.before != nil {
		b, f.before = f.before, nil
		o.beforeLarge -= len(b)
		return b
	}
	b, o.spare = o.spare[:0], nil
	return f.pieces.AppendNext(b)
}

func (o *output) advanceLargeLocked() {
	f := o.large[0]
	f.reservation.holder.noteProgress()
	if len(o.rest) == 0 && f.pieces.HasFinished() {
		f.isWritten = true
		o.popLargeLocked()
	}
}

func (o *output) popLargeLocked() {
	f := o.large[0]
	o.large = slices.Delete(o.large, 0, 1)
	o.beforeLarge -= len(f.before)
	o.largeBytes -= f.reservation.size
	f.reservation.release()
}
