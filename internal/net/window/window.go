// Package window decides how many unanswered bytes a sender may have, so that it fills its link and keeps
// queues short.
//
// The window is the measured rate times a few round trips. While it is the limit, the rate is one window per
// round trip, so the window multiplies with each of them. Once the link is the limit, the rate stops rising
// and the window stops with it. It shrinks when the rate falls. Congestion control stays with TCP.
package window

import "time"

const (
	// Min and Max bound the size of a window, in bytes.
	Min = 32 << 10
	Max = 32 << 20

	// MinBatch and MaxBatch bound BatchSize.
	MinBatch = 8 << 10
	MaxBatch = 512 << 10

	// roundTrips is more than one because a lost packet holds up the answers behind it for two more.
	roundTrips = 3

	// slack covers the scheduling at both ends, which outweighs the round trip on a local network.
	slack = 5 * time.Millisecond
)

// Window is the state of one sender. The zero value is ready to use. It is not safe for concurrent use.
type Window struct {
	inFlight int           // bytes that are sent and not answered
	messages int           // the messages that they belong to
	answered uint64        // bytes, ever
	rate     float64       // bytes per second
	answer   time.Duration // how long an answer takes without a queue of this sender
	path     time.Duration // see SetRoundTrip
}

// Mark describes a message between Sent and Answered.
type Mark struct {
	bytes    int
	sent     time.Time
	answered uint64 // of the Window at that time
	alone    bool   // nothing else was in flight
	limited  bool   // the sender used its window, so a low rate is not its own choice
}

// Size returns the present window, in bytes.
func (w *Window) Size() int {
	// The path's round trip includes this sender's own queue. A multiple of it would never limit that queue,
	// and TCP's slow start would overflow the link's buffer. A quarter more still gains a share from other traffic.
	span := max(roundTrips*w.answer, w.path*5/4) + slack
	return int(min(max(w.rate*span.Seconds(), Min), Max))
}

// BatchSize returns how large messages should be, so that several fit the window.
func (w *Window) BatchSize() int { return min(max(w.Size()/4, MinBatch), MaxBatch) }

// InFlight returns the unanswered bytes.
func (w *Window) InFlight() int { return w.inFlight }

// HasCapacity reports whether another message may be sent. Two messages of any size may always be in flight,
// so that the link has work while one is being answered.
func (w *Window) HasCapacity() bool { return w.messages < 2 || w.inFlight < w.Size() }

// SetRoundTrip gives the Window the transport's smoothed round trip. That includes queues which other
// traffic has filled; without it a sender would give way to such traffic until it starves.
func (w *Window) SetRoundTrip(d time.Duration) { w.path = d }

// Sent records a message. Answered or Lost must follow.
func (w *Window) Sent(bytes int) Mark {
	m := Mark{bytes: bytes, sent: time.Now(), answered: w.answered, alone: w.messages == 0}
	w.inFlight += bytes
	w.messages++
	m.limited = w.inFlight >= w.Size()/2
	return m
}

// Answered records the answer to a message.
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
		// One slow answer says little, so the rate falls in the course of a window.
		weight := min(float64(m.bytes)/float64(w.Size()), 1)
		w.rate += (rate - w.rate) * weight
	}
}

// Lost records that a message will get no answer.
func (w *Window) Lost(m Mark) {
	w.inFlight -= m.bytes
	w.messages--
}
