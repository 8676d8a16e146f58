// Package jobs load-balances jobs, which are messages addressed to a group, across the members that have a free slot.
// It holds the state and makes the decisions for both sides, while package unicast does the I/O. The sender's state
// is a [Queue], and the member's is [Slots].
//
// # Direct sends
//
// The sender sends a job to a member that it believes is free. A busy member rejects the job immediately. Each reply
// reports the member's capacity: the number of further jobs that it would admit.
//
// # Waiting lists and tickets
//
// After two rejections, the job waits on its sender, where it can still go to any member. The sender then sends a
// ticket, a request to reserve slots, to three members, and later to six, twelve and so on. Each member keeps the
// tickets in a waiting list. The first member with a free slot reserves it and answers the ticket. The sender
// releases any slots and withdraws any tickets that it no longer needs. Topics that use the same slots on a member
// share one ticket.
//
// # Prefetching
//
// Without prefetching, a slot would be idle for a round trip after each job. A member therefore also admits the jobs
// that it expects to start within a few round trips, based on the duration of recent jobs. Long jobs are not
// prefetched. Short jobs on a high-latency link get a credit of rate × round-trip time. A prefetched job is returned to
// its sender if it does not start in time. If jobs must not be lost with a crashing member, their tickets omit the
// round-trip time, which disables prefetching.
//
// A stored job is one that the sender writes to disk after its ticket is answered and before it is sent. The sender
// measures that delay and adds it to the round-trip time that it reports. Stored jobs carry their position within their
// ticket, and start in that order. They take turns with the jobs of other tickets whose credit is much smaller.
//
// # Feeds
//
// An ordinary caller waits in the Queue with a single [Job]. A caller with a backlog keeps the jobs itself, and tells
// a [Feed] only how many there are. The Queue pulls the next job when a member is available. Stored jobs are
// pulled in batches.
package jobs
