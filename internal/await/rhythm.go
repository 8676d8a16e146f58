package await

import "time"

// Rhythm lets periodic work share its wake-ups. Each wake-up of an idle process costs several context switches,
// however little it does. Loops whose periods are multiples of each other wake together if they have one Rhythm.
type Rhythm struct{ origin time.Time }

// NewRhythm returns a Rhythm that is in step with a ticker that was started just now.
func NewRhythm() Rhythm { return Rhythm{time.Now()} }

// After returns the first multiple of period that is later than t.
func (r Rhythm) After(t time.Time, period time.Duration) time.Time {
	return t.Add(period - t.Sub(r.origin)%period)
}

// Until returns the time to the next multiple of period.
func (r Rhythm) Until(period time.Duration) time.Duration {
	return time.Until(r.After(time.Now(), period))
}
