package jobs

import "time"

// These are the bounds for a round-trip time. The lower bound covers the time spent in both processes, which the
// kernel's measurement omits.
const (
	minRTT = 100 * time.Microsecond
	maxRTT = 5 * time.Second
)

func BoundRTT(d time.Duration) time.Duration { return min(max(d, minRTT), maxRTT) }

// horizon returns the prefetch horizon: a member admits a job only if it expects the job to start within this time.
//
// The horizon is three round trips: one for the work in transit, one for the work being done, and one to absorb
// jitter. Some milliseconds are added for scheduling and system calls, up to a total of ten round trips.
func horizon(rtt time.Duration) time.Duration {
	rtt = BoundRTT(rtt)
	return min(10*rtt, 3*rtt+21*time.Millisecond)
}

func PrefetchTimeout(rtt time.Duration) time.Duration { return 4 * horizon(rtt) }

// MinStoredPrefetchTimeout is the minimum PrefetchTimeout for a stored job. Returning such a job to its sender costs
// two disk commits, and loses its position in the order.
const MinStoredPrefetchTimeout = 250 * time.Millisecond

// reorderTime returns how long a slot is kept free for a job that was overtaken in transit.
func reorderTime(rtt time.Duration) time.Duration { return BoundRTT(rtt) + 20*time.Millisecond }

// maxLead limits how much of the sender's disk commit time is added to the round trip of a stored job. Without it, a
// slow disk would make a single member prefetch seconds of work.
const maxLead = 50 * time.Millisecond

// movingMean adds a sample to an exponential moving average. Either value is 0 if it is unknown.
func movingMean(mean, sample time.Duration) time.Duration {
	if mean == 0 || sample == 0 {
		return max(mean, sample)
	}
	return mean + (min(sample, 16*mean)-mean)/8 // cap the sample, so that one stall does not distort the average
}

// reservationTimeout returns how long a reserved slot may stay unused before other jobs get it. The grant and the job
// take one round trip, and the sender may write to disk in between.
func reservationTimeout(rtt time.Duration) time.Duration { return time.Second + 2*BoundRTT(rtt) }

// minReservation is the minimum time that a reservation allows for scheduling delays.
const minReservation = 10 * time.Millisecond

// TicketLifetime is how long a ticket is valid. After that, the sender sends a new ticket, and the member forgets any
// job that never arrived.
const TicketLifetime = time.Hour
