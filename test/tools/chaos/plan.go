package chaos

import (
	"fmt"
	"math"
	"math/rand/v2"
	"time"
)

// A Plan sets the probability of each fault, from 0 to 1.
type Plan struct {
	// These probabilities apply to each read of up to 32 KiB.
	Split float64 // forward the data in several writes, as small as one byte
	Delay float64 // delay the data by up to MaxDelay
	Stall float64 // stop reading for up to MaxStall, which applies backpressure to the sender

	MaxDelay, MaxStall time.Duration

	// These probabilities apply to each connection, and must sum to at most 1. The fault is injected after a random
	// number of bytes in one direction (up to MaxBytes, biased toward small values) or after a random time (up to
	// MaxLife), whichever comes first.
	Cut       float64 // close both sides
	Reset     float64 // reset both sides
	HalfClose float64 // send EOF in one direction, and discard its further data
	BlackHole float64 // silently discard data in one or both directions for up to MaxHole, then close

	MaxBytes int64
	MaxLife  time.Duration
	MaxHole  time.Duration
}

// Rough returns a plan that breaks every connection within about 200 ms.
func Rough() Plan {
	p := Slow()
	p.Cut, p.Reset, p.HalfClose, p.BlackHole = 0.35, 0.25, 0.25, 0.15
	p.MaxBytes, p.MaxLife, p.MaxHole = 4<<20, 150*time.Millisecond, 60*time.Millisecond
	return p
}

// Slow returns a plan that delays, stalls and splits data, but never breaks a connection.
func Slow() Plan {
	return Plan{
		Split: 0.2, Delay: 0.05, Stall: 0.02,
		MaxDelay: 3 * time.Millisecond, MaxStall: 20 * time.Millisecond,
	}
}

// A Fault is the reason why a connection closed.
type Fault int

const (
	Orderly     Fault = iota // both endpoints closed it normally
	Broken                   // an endpoint reset it, or closed it with data still to come
	Unreachable              // the target could not be dialed
	Closed                   // Proxy.Close was called
	Cut
	Reset
	HalfClose
	BlackHole
)

func (f Fault) String() string {
	switch f {
	case Orderly:
		return "normal close"
	case Broken:
		return "aborted by an endpoint"
	case Unreachable:
		return "unreachable"
	case Closed:
		return "proxy closed"
	case Cut:
		return "cut"
	case Reset:
		return "reset"
	case HalfClose:
		return "half-close"
	case BlackHole:
		return "black hole"
	}
	return fmt.Sprintf("Fault(%d)", int(f))
}

type plannedFault struct {
	fault    Fault // Orderly means no fault
	up, down bool  // affected directions
	after    int64 // bytes until injection, counted upstream if up is set; life is the time limit
	life     time.Duration
	hole     time.Duration
}

func (p Plan) draw(r *rand.Rand) plannedFault {
	f := plannedFault{up: r.IntN(2) == 0}
	f.down = !f.up
	switch x := r.Float64(); {
	case x < p.Cut:
		f.fault = Cut
	case x < p.Cut+p.Reset:
		f.fault = Reset
	case x < p.Cut+p.Reset+p.HalfClose:
		f.fault = HalfClose
	case x < p.Cut+p.Reset+p.HalfClose+p.BlackHole:
		f.fault = BlackHole
		if r.IntN(3) == 0 {
			f.up, f.down = true, true
		}
	}
	// Use a log-uniform distribution, so that faults hit handshakes and first headers as well as later data.
	f.after = int64(math.Exp2(r.Float64() * math.Log2(float64(max(p.MaxBytes, 1)))))
	f.life = upTo(r, p.MaxLife)
	f.hole = upTo(r, p.MaxHole)
	return f
}

func upTo(r *rand.Rand, d time.Duration) time.Duration {
	if d <= 0 {
		return 0
	}
	return time.Duration(r.Int64N(int64(d)) + 1)
}
