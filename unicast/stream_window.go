package unicast

import (
	"math/bits"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast/internal/flow"
)

// Three limits apply to a direction of a stream. The carrier's window bounds the bytes on the link, and follows
// the link by itself. The send and receive windows bound the memory at the two ends.
//
// Those two begin at a size that Config.StreamBytes guarantees. When the link needs more, the sender grows its
// own and asks the receiver to do the same. When the flow ebbs, it gives up its credit, and both return the memory.

const (
	minStreamWindow = 16 << 10 // bytes

	// maxStreamWindow bounds growth. It is twice what can be in flight, since credit is a round trip late.
	maxStreamWindow = 2 * flow.MaxInFlight * flow.MaxFrame

	// fastestLink, in bytes a second, bounds growth on loopback and local networks. There the carrier's window is
	// large because of the processors' queues, and larger buffers would only leave their caches.
	fastestLink = 4e9

	// shrinkAfter is how long a direction must move less than its first window, to give up the grown one.
	shrinkAfter = 5 * time.Second

	// messageMemoryDivisor is the share of Config.StreamBytes for large messages while they arrive. The rest is for windows.
	messageMemoryDivisor = 4
)

// streamWindows is the state by which the windows of a Stream grow and shrink.
type streamWindows struct {
	first     int            // of the send window; the memory for two is always reserved
	firstIn   int            // of the receive window
	peerFirst int            // of the peer's receive window
	extra     budget.Account // the memory beyond the first windows

	asked      bool          // the sending direction may have grown, here or at the peer
	fastest    time.Duration // the shortest time for an acknowledgement
	busyAt     time.Time     // when the direction had last moved another first window
	busyOffset uint64        // its offset then
}

func (w *streamWindows) noteAnswer(took time.Duration) {
	if w.fastest == 0 || took < w.fastest {
		w.fastest = max(took, 1)
	}
}

// windowMemoryLocked returns the free bytes for windows, and how many of those are not needed to give each
// further stream the smallest windows. x.mu is held.
func (x *streams) windowMemoryLocked() (free, spare int) {
	cfg := &x.m.cfg
	free = cfg.StreamBytes - x.messageMemory.Limit() - x.granted
	return free, free - 2*minStreamWindow*(cfg.MaxStreams-len(x.live))
}

// firstWindowLocked returns the size of each window of a new stream, and whether there is memory for them.
// A window takes a sixteenth of the spare memory at most, so windows get smaller as that runs out. x.mu is held.
func (x *streams) firstWindowLocked() (window int, fits bool) {
	free, spare := x.windowMemoryLocked()
	window = min(x.m.cfg.StreamWindow, max(spare/16, minStreamWindow))
	return window, 2*window <= free
}

// setFirstWindows initializes both directions of s.
func (s *Stream) setFirstWindows(window int) {
	m := s.set.m
	// The peer's frames have a quarter of its first credit at most, and must not exceed MaxMessage.
	s.windows = streamWindows{first: window, firstIn: min(window, 4*m.cfg.MaxMessage), extra: m.Budget().Account(0)}
	s.out = flow.Out{Window: window, Frame: 1, MaxInFlight: flow.MaxInFlightBefore3}
	s.in = flow.In{Window: s.windows.firstIn, MaxMessage: m.cfg.MaxMessage, MaxEarly: flow.MaxInFlight}
	s.in.TakeWindowUpdate() // the open frame or its acknowledgement carries it
}

// fitWindowsLocked grows the send window if c can carry more, before a frame with data is sent.
// It returns the frame's request for the peer's window, or 0. The caller holds mu.
func (s *Stream) fitWindowsLocked(c carrier) uint8 {
	w := &s.windows
	if s.out.Sent()-w.busyOffset >= uint64(w.first) {
		w.busyAt, w.busyOffset = s.dataAt, s.out.Sent()
	}
	want := int(min(2*float64(c.Window()), fastestLink*w.fastest.Seconds(), maxStreamWindow))
	if want <= min(w.first, w.peerFirst) || s.out.Kept < min(w.first, w.peerFirst)/2 {
		return 0 // the link or the writer is the limit
	}
	if !w.asked {
		w.asked, w.busyAt = true, s.dataAt
		s.out.AllowGrowth()
	}
	exponent := bits.Len(uint(want - 1))

	// Memory beyond the peer's window only has to keep the next frames ready.
	peerWindow := int(min(s.out.Credit.Limit-s.out.Credit.Consumed, maxStreamWindow))
	if grown := s.growLocked(s.out.Window, min(1<<exponent, peerWindow+w.first)); grown > s.out.Window {
		s.out.Window = grown
		s.progress.Notify()
	}
	if c.Protocol() < protocol.LevelLinks || peerWindow >= 1<<exponent {
		// The peer's release cannot grow its window, or that is large enough.
		return 0
	}
	return uint8(exponent)
}

// shouldShrinkLocked reports whether the sending direction should return to its first windows. The caller holds mu.
func (s *Stream) shouldShrinkLocked() bool {
	return s.windows.asked && len(s.out.InFlight) == 0 && time.Since(s.windows.busyAt) >= shrinkAfter
}

// releaseWindowsLocked returns the sending direction to its first windows if it has ebbed, before a frame without data
// is sent. It returns the window and offset of that frame. The caller holds mu.
func (s *Stream) releaseWindowsLocked(c carrier) (window uint8, offset uint64) {
	if !s.shouldShrinkLocked() {
		return 0, 0
	}
	s.windows.asked = false
	s.out.Window = s.windows.first
	s.returnMemoryLocked()
	if c.Protocol() < protocol.LevelLinks {
		// The peer was never asked to grow.
		return 0, 0
	}
	return 1, s.out.GiveUpCredit(s.windows.peerFirst)
}

// resizeReceiveWindowLocked applies the field Window of a frame. The caller holds mu.
func (s *Stream) resizeReceiveWindowLocked(f *codec.StreamFrame) {
	switch {
	case len(f.Data) == 0:
		// The sender's flow has ebbed, and it gives up its credit beyond Offset.
		s.in.Shrink(s.windows.firstIn, f.Offset)
		s.returnMemoryLocked()
		s.arrived.Notify() // a message that had room in the window may now have to claim some
	case s.in.KeepsUp():
		// The sender asks for more. A slow reader would only fill a larger window too.
		s.in.Window = s.growLocked(s.in.Window, 1<<f.Window)
	}
}

// growLocked returns the size that a window gets when it should grow to want. The caller holds mu.
func (s *Stream) growLocked(window, want int) int {
	x := s.set
	if !x.m.cfg.fitStreamWindow {
		want = min(want, x.m.cfg.StreamWindow)
	}
	want = min(want, maxStreamWindow)
	if want <= window {
		return window
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	_, spare := x.windowMemoryLocked()
	node := x.m.Budget()
	for more := want - window; more >= minStreamWindow; more /= 2 {
		// All growth together takes at most half of the spare memory, so that new streams get full windows.
		// The budget would admit the first growth of any size, which a stream does not need to make progress.
		if x.grown+more <= spare-more && 2*more <= node.Limit()-node.Used() && s.windows.extra.Take(more) {
			x.granted += more
			x.grown += more
			return window + more
		}
	}
	return window
}

// returnMemoryLocked gives back the memory that the windows no longer need. A window that has shrunk needs it
// until its data is gone. The caller holds mu.
func (s *Stream) returnMemoryLocked() {
	w := &s.windows
	needed := max(s.out.Window, s.out.Kept) - w.first + s.in.Extent() - w.firstIn
	if unused := w.extra.Held() - needed; unused > 0 {
		s.set.mu.Lock()
		defer s.set.mu.Unlock()
		s.set.giveBackLocked(w, unused)
	}
}

// giveBackLocked returns some of a stream's extra memory. x.mu and the stream's lock are held.
func (x *streams) giveBackLocked(w *streamWindows, bytes int) {
	w.extra.Release(bytes)
	x.granted -= bytes
	x.grown -= bytes
}
