package await

import "time"

// AlignedTicker computes tick times from a common origin, so that loops whose periods are multiples of each other
// wake up together. Each wake-up of an idle process costs several context switches, however little it does. An
// AlignedTicker only computes times; it has no timer.
type AlignedTicker struct{ origin time.Time }

func NewAlignedTicker() AlignedTicker { return AlignedTicker{time.Now()} }

// After returns the first tick later than t. Ticks are multiples of period from the origin.
func (r AlignedTicker) After(t time.Time, period time.Duration) time.Time {
	return t.Add(period - t.Sub(r.origin)%period)
}

func (r AlignedTicker) Until(period time.Duration) time.Duration {
	return time.Until(r.After(time.Now(), period))
}
