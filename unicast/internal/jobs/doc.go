// Package jobs gives each message for a group, a job, to a member that is free. It decides and keeps the state of
// both sides; package unicast does the sending. The sender's state is a [Queue], and the member's is [Slots].
//
// # Direct
//
// The sender sends a job to a member that it believes free. A member that is not free rejects the job at once.
// Each answer reports the member's room: how many more jobs it would admit.
//
// # In line
//
// After two rejections the job waits at its sender, where it can still go anywhere. The sender then stands in line
// at three members, later at six, twelve and so on. The first with a free slot reserves it and answers the sender's
// ticket. The sender releases the slots and leaves the lines that it no longer needs. Topics that use the same
// slots of a member share one ticket.
//
// # Ahead
//
// A slot would be idle for a round trip after each job. So a member also admits the jobs that it expects to begin
// within a few round trips, judging by how long its jobs take. For long jobs that is none. For short jobs from far
// away it is a credit of rate × round trip. A job that waits at the member goes back to its sender if it has not
// begun in time. For jobs that a crash of the member must not take along, tickets state no round trip.
//
// A stored job is recorded between the answer to its ticket and its departure. Its sender measures that time, and
// states it as a part of the round trip. Such jobs carry their places in their ticket, and begin in that order.
// Tickets that ask far less ahead take turns with them.
//
// # Feeds
//
// A caller waits in the Queue with its one [Job]. The owner of a backlog keeps its jobs, and only tells a [Feed]
// how many there are. The Queue pulls the next one when it has a member for it.
package jobs
