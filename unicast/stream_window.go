package unicast

import (
	"math/bits"
	"time"

	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast/internal/flow"
)

// Three windows limit each direction of a stream. The carrier's window limits the bytes in flight, and adapts to the
// link automatically. The send and receive windows limit the memory at the two ends.
//
// The send and receive windows start at an initial size that is reserved from Config.StreamBytes. When the link needs
// more, the sender grows its window and asks the receiver to do the same. When the flow slows down, the sender gives
// up its extra credit, and both ends release the memory.

const (
	minStreamWindow = 16 << 10 // bytes

	// maxStreamWindow limits growth. It is twice the maximum in flight, because credit lags by one round trip.
	maxStreamWindow = 2 * flow.MaxInFlight * flow.MaxFrame

	// fastestLink is the highest assumed bandwidth, in bytes per second. It limits growth on loopback and local
	// networks, where CPU queuing inflates the carrier's window and larger buffers would only cause cache misses.
	fastestLink = 4e9

	// shrinkAfter is how long a direction must transfer less than its initial window before it shrinks back to that
	// size.
	shrinkAfter = 5 * time.Second

	// messageMemoryDivisor reserves Config.StreamBytes / messageMemoryDivisor for receiving large messages. The rest
	// is for windows.
	messageMemoryDivisor = 4
)

type streamWindows struct {
	first     int            // initial size of the send window; twice this amount is always reserved
	firstIn   int            // initial size of the receive window
	peerFirst int            // initial size of the peer's receive window
	extra     budget.Account // memory beyond the initial windows

	asked      bool          // the windows may have grown beyond their initial size
	fastest    time.Duration // the shortest time that an acknowledgment has taken
	busyAt     time.Time     // when the sender last finished sending a full initial window of data
	busyOffset uint64        // the send offset at busyAt
}

func (w *streamWindows) noteAnswer(took time.Duration) {
	if w.fastest == 0 || took < w.fastest {
		w.fastest = max(took, 1)
	}
}

// windowMemoryLocked returns the number of bytes that are free for windows. spare is what would remain after giving
// minimum windows to all streams that may still open.
func (x *streams) windowMemoryLocked() (free, spare int) {
	cfg := &x.m.cfg
	free = cfg.StreamBytes - x.messageMemory.Limit() - x.granted
	return free, free - 2*minStreamWindow*(cfg.MaxStreams-len(x.live))
}

// firstWindowLocked returns the initial window size for a new stream, and whether there is enough memory for it. The
// window is limited to a sixteenth of the spare memory, but not below minStreamWindow, so windows get smaller as memory
// runs out.
func (x *streams) firstWindowLocked() (window int, fits bool) {
	free, spare := x.windowMemoryLocked()
	window = min(x.m.cfg.StreamWindow, max(spare/16, minStreamWindow))
	return window, 2*window <= free
}

func (s *Stream) setFirstWindows(window int) {
	m := s.set.m
	// The peer limits its frames to a quarter of the initial credit, and a frame must not exceed MaxMessage.
	s.windows = streamWindows{first: window, firstIn: min(window, 4*m.cfg.MaxMessage), extra: m.budget.Account(0)}
	s.out = flow.Out{Window: window, Frame: 1, MaxInFlight: flow.MaxInFlight}
	s.in = flow.In{Window: s.windows.firstIn, MaxMessage: m.cfg.MaxMessage, MaxEarly: flow.MaxInFlight}
	s.in.TakeWindowUpdate() // the open frame or its acknowledgment carries the initial credit
}

// fitWindowsLocked is called before a data frame is sent, and grows the send window if c can carry more. It returns
// the base-2 logarithm of the receive window to request from the peer, or 0 for no request. The caller holds mu.
func (s *Stream) fitWindowsLocked(c carrier) uint8 {
	w := &s.windows
	if s.out.Sent()-w.busyOffset >= uint64(w.first) {
		w.busyAt, w.busyOffset = s.dataAt, s.out.Sent()
	}
	want := int(min(2*float64(c.Window()), fastestLink*w.fastest.Seconds(), maxStreamWindow))
	if want <= min(w.first, w.peerFirst) || s.out.Kept < min(w.first, w.peerFirst)/2 {
		return 0 // the bottleneck is the link or the writer, not the window
	}
	if !w.asked {
		w.asked, w.busyAt = true, s.dataAt
		s.out.AllowGrowth()
	}
	exponent := bits.Len(uint(want - 1))

	// The send window needs to exceed the peer's window only by enough to keep the next frames ready.
	peerWindow := int(min(s.out.Credit.Limit-s.out.Credit.Consumed, maxStreamWindow))
	if grown := s.growLocked(s.out.Window, min(1<<exponent, peerWindow+w.first)); grown > s.out.Window {
		s.out.Window = grown
		s.progress.Notify()
	}
	if peerWindow >= 1<<exponent {
		return 0 // the peer's window is already large enough
	}
	return uint8(exponent)
}

// The caller holds mu.
func (s *Stream) shouldShrinkLocked() bool {
	return s.windows.asked && len(s.out.InFlight) == 0 && time.Since(s.windows.busyAt) >= shrinkAfter
}

// releaseWindowsLocked is called before a frame without data is sent, and shrinks the sending direction to its
// initial windows if the flow has slowed. It returns the Window and Offset for that frame. The caller holds mu.
func (s *Stream) releaseWindowsLocked() (window uint8, offset uint64) {
	if !s.shouldShrinkLocked() {
		return 0, 0
	}
	s.windows.asked = false
	s.out.Window = s.windows.first
	s.returnMemoryLocked()
	return 1, s.out.GiveUpCredit(s.windows.peerFirst)
}

// The caller holds mu.
func (s *Stream) resizeReceiveWindowLocked(f *wirefmt.StreamFrame) {
	switch {
	case len(f.Data) == 0:
		// The flow has slowed, and the sender gives up its credit beyond Offset.
		s.in.Shrink(s.windows.firstIn, f.Offset)
		s.returnMemoryLocked()
		s.arrived.Notify() // a message that fit in the larger window may need to claim extra memory
	case s.in.KeepsUp():
		// Grow only if the reader keeps up, because a slow reader would fill a larger window too.
		s.in.Window = s.growLocked(s.in.Window, 1<<f.Window)
	}
}

// growLocked acquires memory to grow a window toward the size want, and returns the new size. The caller holds mu.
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
	node := x.m.budget
	for more := want - window; more >= minStreamWindow; more /= 2 {
		// Total growth may use at most half of the spare memory, so that new streams get full windows. Check the node's
		// budget explicitly, because Take would allow an account's first request even over budget, and growth is
		// optional.
		if x.grown+more <= spare-more && 2*more <= node.Limit()-node.Used() && s.windows.extra.Take(more) {
			x.granted += more
			x.grown += more
			return window + more
		}
	}
	return window
}

// returnMemoryLocked releases the memory that the windows no longer need. A window that has shrunk keeps its memory
// until the data in it has drained. The caller holds mu.
func (s *Stream) returnMemoryLocked() {
	w := &s.windows
	needed := max(s.out.Window, s.out.Kept) - w.first + s.in.Extent() - w.firstIn
	if unused := w.extra.Held() - needed; unused > 0 {
		s.set.mu.Lock()
		defer s.set.mu.Unlock()
		s.set.giveBackLocked(w, unused)
	}
}

// giveBackLocked releases bytes of a stream's extra memory. x.mu and the stream's lock are held.
func (x *streams) giveBackLocked(w *streamWindows, bytes int) {
	w.extra.Release(bytes)
	x.granted -= bytes
	x.grown -= bytes
}
