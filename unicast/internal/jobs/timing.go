package jobs

import "time"

// The bounds of a round trip. The kernel's figure omits the time in both processes.
const (
	minRTT = 100 * time.Microsecond
	maxRTT = 5 * time.Second
)

// BoundRTT returns the round trip that the protocol uses for a measured or reported one.
func BoundRTT(d time.Duration) time.Duration { return min(max(d, minRTT), maxRTT) }

// horizon returns the time within which a job must be expected to begin, for a member to admit it.
//
// One round trip of work is on its way while another is done, and the third absorbs jitter. Scheduling and system
// calls add some milliseconds, but near nodes get no more than ten round trips.
func horizon(rtt time.Duration) time.Duration {
	rtt = BoundRTT(rtt)
	return min(10*rtt, 3*rtt+21*time.Millisecond)
}

// Patience returns how long a job that was admitted ahead of a free slot waits at the member.
func Patience(rtt time.Duration) time.Duration { return 4 * horizon(rtt) }

// holdTime returns how long a reserved slot stays unused before others get it. The answer and the job need one
// round trip, and the sender may write to its disk in between.
func holdTime(rtt time.Duration) time.Duration { return time.Second + 2*BoundRTT(rtt) }

// LineTime is how long a ticket is valid. Then the sender asks anew, and the member forgets a job that never came.
const LineTime = time.Hour
