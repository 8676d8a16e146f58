package session

import (
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/control/frame"
)

// This file has the way of a large frame from a client in a crowd. Its place in Memory.arriving grows with the bytes
// that have come. Slow frames grow only within half of that room, so the rest serves quick ones.
//
// Unfinished frames could fill that room and wait for each other. So one that cannot grow stands in line for
// Memory.reserved, where each place holds a whole frame.

const (
	slowTime  = time.Second // after which a frame counts as slow
	quickRate = 256 << 10   // bytes in a second
)

// quartersFor returns how much of Memory.arriving a frame may fill, whose client took so long for the bytes that it has.
func quartersFor(has int, took time.Duration) int {
	switch {
	case took > slowTime:
		return 2
	case took > time.Duration(has)*time.Second/quickRate: // slow, or in the first round trips of a far link
		return 3
	}
	return 4
}

// upload is the frame that a session reads.
type upload struct {
	reservation *reservation // nil if it needs none
	began       time.Time    // moved by its waits for room; zero before its first bytes
	quarters    int          // the least that quartersFor has said, since the bytes that pile up in a wait look quick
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
	if size+has/2 > most { // no further copy for a small rest
		size = most
	}
	s.growUpload(has, size, most)
	return size, s.ctx.Err()
}

// growUpload waits until the place of the frame holds size bytes, or the session ends.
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

// endUpload frees the place of the frame that was read last.
func (s *session) endUpload() {
	if p := s.upload.reservation; p != nil {
		s.lanes.awaitBudget() // empty lanes take any message, so its place must stand for it
		p.release()
	}
	s.upload = upload{}
}

// growth is the wish of a place to have size bytes, for a frame that needs so many at most.
type growth struct {
	reservation *reservation
	size, most  int
	quarters    int                // of the room, that it may fill
	done        context.CancelFunc // ends the wait when it has grown
}

// takeEmpty returns a place that can grow.
func (r *largePool) takeEmpty(h *holder) *reservation {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.addLocked(h, new(allocation))
}

// begin reports whether the place has grown at once. Otherwise it grows as soon as it can, until withdraw.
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

// tryLocked lets a place grow only if its whole frame would fit, so the latest quick one can always finish.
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
