package unicast

import (
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	idleAfter = time.Second           // without data, and four round trips
	idlePoll  = 50 * time.Millisecond // how often Shutdown looks for idle streams
	abortTime = time.Second           // is kept for the resets, and for the handlers to return
)

// direction is the way that data has gone.
type direction uint8

const (
	noData direction = iota
	inward
	outward
)

// noteDataLocked records that data moves. The caller holds mu.
func (s *Stream) noteDataLocked(d direction) { s.dataAt, s.dataWent = time.Now(), d }

// drain gives the late Streams, or the others, nearly all of ctx's time to end. It ends the idle ones meanwhile.
// Then it aborts the rest and returns their number.
func (x *streams) drain(ctx context.Context, late bool) (aborted int) {
	open := slices.DeleteFunc(x.all(), func(s *Stream) bool { return s.late != late })
	working, cancel := await.Reserve(ctx, abortTime, 0.25)
	defer cancel()
	busy := slices.Clone(open)
	for len(busy) > 0 && working.Err() == nil && x.m.ctx.Err() == nil {
		select {
		case <-busy[0].removed:
			busy = busy[1:]
		case <-time.After(idlePoll):
			busy = slices.DeleteFunc(busy, (*Stream).endIfIdle)
		case <-working.Done():
		}
	}

	resetTime := streamBackoff.Max
	for _, s := range open {
		resetTime = x.m.pool.TimeFor(s.node, 2, resetTime)
		s.mu.Lock()
		if s.ctx.Err() == nil {
			aborted++
			s.abortLocked(ErrClosed, codec.StreamResetClosing, "")
		}
		s.mu.Unlock()
	}
	resets, cancel := context.WithTimeout(ctx, resetTime)
	defer cancel()
	// A stream is removed when its reset is delivered or given up, and its handler has returned.
	for _, s := range open {
		select {
		case <-s.removed:
		case <-resets.Done():
		case <-x.m.ctx.Done():
		}
	}
	return aborted
}

// endIfIdle aborts a Stream on which no work is under way, as a pool of connections keeps them.
func (s *Stream) endIfIdle() bool {
	m := s.set.m
	quietFor := idleAfter + 4*m.RoundTrip(s.node)
	s.mu.Lock()
	defer s.mu.Unlock()

	// The opener asks and the handler answers. If the opener's data was the last, the answer may be in the making.
	if s.opener && s.dataWent == outward || !s.opener && s.dataWent == inward {
		quietFor = max(quietFor, m.cfg.Timeout)
	}
	switch {
	case !s.pumping || s.ctx.Err() != nil || time.Since(s.dataAt) < quietFor:
		// The stream is still opening, has ended, or was in use just now.
		return false
	case !s.opener && s.readers == 0:
		return false // the handler is at work
	case s.out.Fin || s.out.Kept > 0 || !s.in.BetweenMessages():
		// A direction is closing, or has data on its way.
		return false
	case !s.out.CaughtUp():
		// A reset would drop what the peer has not read. Its answer to a check says how far it is.
		s.checkDue = true
		s.advanceLocked()
		return false
	}
	s.abortLocked(ErrClosed, codec.StreamResetClosing, "")
	return true
}
