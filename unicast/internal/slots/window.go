package slots

import "time"

const (
	// MaxWindow is the most common slots that a Pool has on a far link.
	MaxWindow = 4096

	// windowTrips is for how many round trips it has slots. More than one lets the window grow.
	windowTrips = 3
)

// window is the number of calls that fill a far link: rate × round trip. Most of them are on the wire and not at
// a handler. Slow handlers make a low rate, so their calls go on waiting at the sender.
type window struct {
	size     int
	answered int       // since fitted, while at least half of Config.Calls were taken
	fitted   time.Time // when size was last computed
	nextFit  time.Time
}

// slots returns the size for calls with this need, which it computes once in a round trip.
// memory is what the receiver has for their connection.
func (w *window) slots(need *Need, memory int) int {
	now := time.Now()
	if now.Before(w.nextFit) {
		return w.size
	}
	roundTrip, elapsed := need.Path.FarRoundTrip(), now.Sub(w.fitted)
	size := int(float64(w.answered) * windowTrips * roundTrip.Seconds() / elapsed.Seconds())
	if elapsed < 4*roundTrip {
		// Answers come in bursts, so one measurement may have missed one.
		size = max(size, w.size*3/4)
	}
	// Should the handlers stop, all these calls must fit that memory.
	size = min(size, MaxWindow, memory/2/max(need.Size, 1))
	*w = window{size: size, fitted: now, nextFit: now.Add(max(roundTrip, 10*time.Millisecond))}
	return size
}

// ExtraFactor is by how much a user's calls may exceed Config.Calls. Slow handlers need many concurrent calls even on a
// nearby node. The factor is small because all senders share the receiver's memory for about 16,000 handlers.
const ExtraFactor = 4

// recoveryCalls is how many calls must finish in time to regain one extra slot.
const recoveryCalls = 16

// recoveryTime is the time without timeouts after which a lightly loaded Pool regains all extra slots.
const recoveryTime = 10 * time.Second

// backoff withdraws the extra slots while calls time out. The receiver is then hung, or limited by its CPU or a resource
// inside its handler, and further calls are better kept in a queue that can shed them.
type backoff struct {
	debt       int // in calls that must finish in time
	timedOutAt time.Time
}

// slots returns the number of common slots, including the extra ones.
func (b *backoff) slots(calls int) int { return ExtraFactor*calls - b.debt/recoveryCalls }

// record takes the results of overload.Wait.Finish. A timeout counts only if the call spent nearly all of its time at the
// receiver, and a success only if it had time to spare.
func (b *backoff) record(share float64, timedOut bool, calls int) {
	if timedOut && share > 0.85 {
		b.debt = min(b.debt+2*recoveryCalls, (ExtraFactor-1)*calls*recoveryCalls)
		b.timedOutAt = time.Now()
	} else if !timedOut && share < 0.7 {
		b.debt = max(b.debt-1, 0)
	}
}

func (b *backoff) expire() {
	if b.debt > 0 && time.Since(b.timedOutAt) > recoveryTime {
		b.debt = 0
	}
}
