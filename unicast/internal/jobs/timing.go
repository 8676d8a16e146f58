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

// PrefetchTimeout returns how long a job that was admitted ahead of a free slot waits at the member.
func PrefetchTimeout(rtt time.Duration) time.Duration { return 4 * horizon(rtt) }

// MinStoredPrefetchTimeout is the least Patience of a stored job. Its return costs two commits, and its place in the order.
const MinStoredPrefetchTimeout = 250 * time.Millisecond

// reorderTime returns how long a slot stays free for a job that a later one has passed.
func reorderTime(rtt time.Duration) time.Duration { return BoundRTT(rtt) + 20*time.Millisecond }

// maxLead bounds the time for its sender's commit that a stored job adds to its round trip. A disk that is
// slower still would put seconds of work at the mercy of one member.
const maxLead = 50 * time.Millisecond

// movingMean adds a sample to a mean. Each is 0 if it is unknown.
func movingMean(mean, sample time.Duration) time.Duration {
	if mean == 0 || sample == 0 {
		return max(mean, sample)
	}
	return mean + (min(sample, 16*mean)-mean)/8 // one stall must not make all look long
}

// reservationTimeout returns how long a reserved slot stays unused before others get it. The answer and the job need one
// round trip, and the sender may write to its disk in between.
func reservationTimeout(rtt time.Duration) time.Duration { return time.Second + 2*BoundRTT(rtt) }

// minReservation is the least time that a reservation allows for scheduling delays.
const minReservation = 10 * time.Millisecond

// TicketLifetime is how long a ticket is valid. Then the sender asks anew, and the member forgets a job that never came.
const TicketLifetime = time.Hour
