package session

import (
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/control/frame"
)

// This file limits the memory of large incoming frames when there are many remote clients. A frame's reservation in
// Memory.arriving grows as its bytes arrive. Slow frames may fill only half of that pool, so that the rest is
// available to fast ones.
//
// Unfinished frames could fill Memory.arriving and deadlock. To prevent that, a frame that cannot grow there also
// queues for Memory.reserved, where each reservation covers a whole frame.

const (
	slowTime  = time.Second // a frame that takes longer counts as slow
	quickRate = 256 << 10   // minimum rate of a fast frame, in bytes per second
)

// quartersFor returns how many quarters of Memory.arriving a frame may fill. The arguments are the bytes received so
// far and the time that they took.
func quartersFor(has int, took time.Duration) int {
	switch {
	case took > slowTime:
		return 2
	// The frame is arriving below quickRate, but may only be in the first round trips of a high-latency link.
	case took > time.Duration(has)*time.Second/quickRate:
		return 3
	}
	return 4
}

type upload struct {
	reservation *reservation // nil if the frame needs none
	began       time.Time    // start time, advanced by time spent waiting for memory; zero before the first bytes
	// quarters is the lowest result of quartersFor so far. It never rises, because data buffered during a wait would
	// make the frame look fast.
	quarters int
}

// admit is the frame.Gate of a remote client.
func (s *session) admit(has, most int) (allowed int, err error) {
	s.holder.noteProgress()
	u := &s.upload
	switch {
	case u.reservation == nil && most <= 1: // between frames
		u.began = time.Time{}
	case u.began.IsZero():
		u.began, u.quarters = time.Now(), 4
	}
	switch {
	case most <= frame.SmallFrame || !s.mustConserveMemory():
		return most, nil
	case has < frame.SmallFrame:
		return frame.SmallFrame, nil
	case u.reservation == nil:
		u.reservation = s.Memory.arriving.takeEmpty(s.holder)
	case has < u.reservation.size:
		return u.reservation.size, nil
	}
	size := 2 * has
	if size+has/2 > most { // avoid another copy for a small remainder
		size = most
	}
	s.growUpload(has, size, most)
	return size, s.ctx.Err()
}

// growUpload waits until the frame's reservation holds size bytes, or the session closes.
func (s *session) growUpload(has, size, most int) {
	s.batch.Flush()
	u, asked := &s.upload, time.Now()
	s.heartbeat.reader.Store(awaitsMemory)
	defer s.heartbeat.reader.Store(awaitsFrames)

	waiting, done := context.WithCancel(s.ctx)
	defer done()
	u.quarters = min(u.quarters, quartersFor(has, asked.Sub(u.began)))
	g := &growth{reservation: u.reservation, size: size, most: most, quarters: u.quarters, done: done}
	if g.begin() {
		return
	}
	whole := s.Memory.reserved.take(waiting, s.holder, allocation{size: most})
	g.withdraw()
	if whole != nil {
		u.reservation.release()
		u.reservation = whole
	}
	u.began = u.began.Add(time.Since(asked))
	s.holder.noteProgress()
}

func (s *session) endUpload() {
	if p := s.upload.reservation; p != nil {
		s.lanes.awaitBudget() // lanes can exceed their budget, so keep the reservation until they are within it
		p.release()
	}
	s.upload = upload{}
}

// A growth is a request to grow a reservation to size bytes. most is the largest size that its frame can reach.
type growth struct {
	reservation *reservation
	size, most  int
	quarters    int
	done        context.CancelFunc // called when the reservation has grown
}

func (r *largePool) takeEmpty(h *holder) *reservation {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.addLocked(h, new(allocation))
}

// begin reports whether the reservation could grow immediately. Otherwise it queues the request until it succeeds or
// withdraw is called.
func (g *growth) begin() bool {
	r := g.reservation.pool
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.makeSpaceLocked(g.most-g.reservation.size) && g.tryLocked() {
		return true
	}
	r.growing = append(r.growing, g)
	return false
}

func (g *growth) withdraw() {
	r := g.reservation.pool
	r.mu.Lock()
	defer r.mu.Unlock()
	r.growing = slices.DeleteFunc(r.growing, func(other *growth) bool { return other == g })
}

// tryLocked grows the reservation only if its whole frame would fit, so that the most recent fast frame can always
// finish.
func (g *growth) tryLocked() bool {
	p, r := g.reservation, g.reservation.pool
	others, isEvicted := r.memory.Held()-p.size, p.refs == 0
	if isEvicted || others+g.most > r.limit || others+g.size > r.limit/4*g.quarters {
		return false
	}
	r.memory.Force(g.size - p.size)
	p.size = g.size
	g.done()
	return true
}
