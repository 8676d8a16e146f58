package await

import "time"

// AlignedTicker computes tick times from a common origin, so that loops whose periods are multiples of each other wake
// up together. Each wake-up of an idle process costs several context switches, however little it does. It has no timer
// of its own.
type AlignedTicker struct{ origin time.Time }

// NewAlignedTicker returns an AlignedTicker that is in step with a ticker that was started just now.
func NewAlignedTicker() AlignedTicker { return AlignedTicker{time.Now()} }

// After returns the first multiple of period that is later than t.
func (r AlignedTicker) After(t time.Time, period time.Duration) time.Time {
	return t.Add(period - t.Sub(r.origin)%period)
}

// Until returns the time to the next multiple of period.
func (r AlignedTicker) Until(period time.Duration) time.Duration {
	return time.Until(r.After(time.Now(), period))
}
