// Package window computes how many unanswered bytes a sender may have in flight, so that it saturates its link and
// keeps queues short.
//
// The window is the measured rate multiplied by a few round trips. While the window is the bottleneck, the rate is
// one window per round trip, so the window grows exponentially. Once the link is the bottleneck, the rate and the
// window stop growing. The window shrinks when the rate falls. TCP still does the congestion control.
package window

import "time"

const (
	// Min and Max bound the size of a window, in bytes.
	Min = 32 << 10
	Max = 32 << 20

	MinBatch = 8 << 10
	MaxBatch = 512 << 10

	// roundTrips is more than one because a lost packet delays the answers behind it by two more round trips.
	roundTrips = 3

	// slack covers scheduling delays on both sides, which exceed the round trip on a local network.
	slack = 5 * time.Millisecond
)

// Window is the state of one sender. The zero value is ready to use. It is not safe for concurrent use.
type Window struct {
	inFlight int // bytes sent but not answered
	messages int
	answered uint64
	rate     float64       // bytes per second
	answer   time.Duration // response time without queueing caused by this sender
	path     time.Duration // see SetRoundTrip
}

// Mark records the state at the time a message was sent, for Answered or Lost.
type Mark struct {
	bytes    int
	sent     time.Time
	answered uint64 // Window.answered at that time
	alone    bool   // nothing else was in flight
	limited  bool   // at least half of the window was in use, so a low rate reflects the link
}

func (w *Window) Size() int {
	// Add only a quarter to w.path, which is enough to compete with other traffic. w.path includes this sender's own
	// queue, so a larger multiple would never limit that queue, and TCP's slow start would overflow the link's buffer.
	span := max(roundTrips*w.answer, w.path*5/4) + slack
	return int(min(max(w.rate*span.Seconds(), Min), Max))
}

// BatchSize returns the message size at which several messages fit in the window.
func (w *Window) BatchSize() int { return min(max(w.Size()/4, MinBatch), MaxBatch) }

func (w *Window) InFlight() int { return w.inFlight }

// HasCapacity reports whether another message may be sent. Two messages of any size may always be in flight, so that
// the link is busy while one is being answered.
func (w *Window) HasCapacity() bool { return w.messages < 2 || w.inFlight < w.Size() }

// SetRoundTrip sets the transport's smoothed round-trip time, which includes queueing caused by other traffic. Without
// it, the window would keep shrinking under such traffic until the sender starves.
func (w *Window) SetRoundTrip(d time.Duration) { w.path = d }

// Sent records a sent message. The caller must pass the result to Answered or Lost.
func (w *Window) Sent(bytes int) Mark {
	m := Mark{bytes: bytes, sent: time.Now(), answered: w.answered, alone: w.messages == 0}
	w.inFlight += bytes
	w.messages++
	m.limited = w.inFlight >= w.Size()/2
	return m
}

func (w *Window) Answered(m Mark) {
	w.Lost(m)
	w.answered += uint64(m.bytes)
	took := max(time.Since(m.sent), time.Microsecond)
	if m.alone || w.answer == 0 || took < w.answer {
		w.answer = took
	}
	rate := float64(w.answered-m.answered) / took.Seconds()
	switch {
	case rate > w.rate:
		w.rate = rate
	case m.limited:
		// One slow answer is weak evidence, so lower the rate gradually, over one window.
		weight := min(float64(m.bytes)/float64(w.Size()), 1)
		w.rate += (rate - w.rate) * weight
	}
}

func (w *Window) Lost(m Mark) {
	w.inFlight -= m.bytes
	w.messages--
}
