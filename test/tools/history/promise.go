package history

import "fmt"

// Promise is one of those that Parley makes to its users.
type Promise int

const (
	Recording  Promise = iota // none of theirs: what was recorded makes no sense, or the run itself found it
	Invention                 // P1: what is handled was sent, unaltered, to this receiver's name
	Answered                  // P2: a call that says handled was handled so, before it said it
	Once                      // P3: within one receiver instance a message is handled at most once
	Order                     // P4: one sender's messages are handled in order, and in acknowledged streams without gaps
	Refusal                   // P5: what a call says is not delivered, is not handled
	Heal                      // P6: after a cut heals, messages flow within Bounds.Heal
	Durable                   // P7: what an outbox accepted takes effect, once
	Bounded                   // P8: every queue keeps within its bound
	Identity                  // P9: a message reaches only a live holder of the receiver's identity
	Restart                   // P10: a node that was started again is reached within Bounds.Restart
	Reply                     // P11: a reply belongs to its request and comes from the node that was asked
	Late                      // P12: a call returns within its context and Bounds.Late
	Drained                   // P13: a shutdown that returned nil left nothing unacknowledged
	Membership                // P14: when faults end, all list exactly the live nodes within Bounds.Members
	promises
)

// summaries is what each promises, in the words of a table.
var summaries = [promises]string{
	Recording:  "what was recorded makes sense",
	Invention:  "what is handled was sent so",
	Answered:   "what is called handled was handled",
	Once:       "handled at most once",
	Order:      "in order",
	Refusal:    "NOT DELIVERED is true",
	Heal:       "flows after a cut",
	Durable:    "an outbox loses nothing",
	Bounded:    "queues are bounded",
	Identity:   "only the holder of the name",
	Restart:    "reached after a restart",
	Reply:      "the reply to its request",
	Late:       "calls return within their context",
	Drained:    "shutdown drains",
	Membership: "members are the live nodes",
}

// String is P1 to P14.
func (p Promise) String() string {
	if p == Recording {
		return "P0"
	}
	return fmt.Sprintf("P%d", int(p))
}

// Text says in short what is promised.
func (p Promise) Text() string { return summaries[p] }
