package outbox

import (
	"testing"
	"testing/synctest"
)

// The simulated clock begins in 2000, as that of a device without a battery may at each start.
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
