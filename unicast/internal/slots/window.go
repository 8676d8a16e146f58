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
