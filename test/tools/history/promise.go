package history

import "fmt"

// A Promise is a guarantee that Parley makes to its users.
type Promise int

const (
	Recording  Promise = iota // not a guarantee: the record is inconsistent, or the test itself found a problem
	Invention                 // P1: a handled message was sent, unaltered, to this receiver's name
	Answered                  // P2: a handler's reported outcome is true, and precedes the call's return
	Once                      // P3: within one receiver instance a message is handled at most once
	Order                     // P4: one sender's messages are handled in order, and in acknowledged streams without gaps
	Refusal                   // P5: a message reported as NOT DELIVERED is never handled
	Heal                      // P6: after a partition heals, messages flow within Bounds.Heal
	Durable                   // P7: a message that an outbox accepted takes effect exactly once
	Bounded                   // P8: every queue keeps within its bound
	Identity                  // P9: a message reaches only a live holder of the receiver's identity
	Restart                   // P10: a restarted node is reachable within Bounds.Restart
	Reply                     // P11: a reply belongs to its request and comes from the node that was asked
	Late                      // P12: a call returns within Bounds.Late after its context is done
	Drained                   // P13: a shutdown that returned nil left nothing unacknowledged
	Membership                // P14: once faults stop, all nodes list exactly the live ones within Bounds.Members
	promises
)

var summaries = [promises]string{
	Recording:  "the history is consistent",
	Invention:  "handled messages were sent intact",
	Answered:   "reported outcomes are accurate",
	Once:       "handled at most once",
	Order:      "handled in order",
	Refusal:    "NOT DELIVERED is true",
	Heal:       "delivery resumes after a partition",
	Durable:    "an outbox loses nothing",
	Bounded:    "queues are bounded",
	Identity:   "only the right identity receives",
	Restart:    "reachable after a restart",
	Reply:      "replies match their requests",
	Late:       "calls return when cancelled",
	Drained:    "shutdown drains",
	Membership: "membership converges",
}

// String returns the promise's name, P0 to P14.
func (p Promise) String() string {
	if p == Recording {
		return "P0"
	}
	return fmt.Sprintf("P%d", int(p))
}

func (p Promise) Text() string { return summaries[p] }
