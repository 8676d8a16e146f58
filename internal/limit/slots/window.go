package slots

import "time"

const (
	// MaxWindow is the maximum number of common slots on a high-latency link.
	MaxWindow = 4096

	// windowTrips is the size of the window in round trips. It must exceed one for the window to grow.
	windowTrips = 3
)

// window estimates the number of calls needed to fill a high-latency link: reply rate × round-trip time. Most of
// those calls are in transit rather than being handled. Slow handlers result in a low rate, so their calls keep
// waiting on the sender.
type window struct {
	size     int
	answered int       // replies since size was computed, counted while at least half of Config.Calls slots were taken
	fitted   time.Time // when size was last computed
	nextFit  time.Time
}

// slots returns the window size for calls like need, recomputing it at most once per round trip. memory is the
// receiver's memory limit for the connection.
func (w *window) slots(need *Need, memory int) int {
	now := time.Now()
	if now.Before(w.nextFit) {
		return w.size
	}
	roundTrip, elapsed := need.Path.FarRoundTrip(), now.Sub(w.fitted)
	size := int(float64(w.answered) * windowTrips * roundTrip.Seconds() / elapsed.Seconds())
	if elapsed < 4*roundTrip {
		// Shrink gradually, because replies come in bursts and a single measurement may have missed one.
		size = max(size, w.size*3/4)
	}
	// All calls must fit in the receiver's memory even if its handlers stall.
	size = min(size, MaxWindow, memory/2/max(need.Size, 1))
	*w = window{size: size, fitted: now, nextFit: now.Add(max(roundTrip, 10*time.Millisecond))}
	return size
}

// ExtraFactor is the multiple of Config.Calls that application calls may use, because slow handlers need many
// concurrent calls even on a low-latency link. The slots beyond Config.Calls are called extra slots. The factor is
// small because a receiver has memory for only about 16,000 handlers across all senders.
const ExtraFactor = 4
