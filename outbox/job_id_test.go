package outbox

import (
	"testing"
	"testing/synctest"
)

// The simulated clock starts in 2000, like the clock of a device without a battery after each boot.
func TestJobIDsDifferAcrossStartsWithAClockThatIsNotSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seen := make(map[uint64]bool)
		for start := range 20 {
			o := new(Outbox)
			for range 500 {
				handle := o.newJobID()
				if seen[handle] || handle < firstJobID {
					t.Fatalf("start %d: job ID %d is a duplicate or below firstJobID", start, handle)
				}
				seen[handle] = true
			}
		}
	})
}
