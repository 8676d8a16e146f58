// Package delivery defines the timeouts and limits on which the sender (package outbox) and the receiver
// (package inbox) must agree. Package wirefmt defines the messages that they exchange.
package delivery

import (
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/valid"
)

const (
	// AttemptTimeout limits a request that has no other deadline. A handler that takes longer keeps running,
	// and the sender asks again.
	AttemptTimeout = 30 * time.Second

	// AskTime is the timeout, excluding round trips, of a protocol.TopicOutboxRun request that the receiver answers
	// immediately.
	AskTime = 2 * time.Second

	// FirstHold is how long a receiver waits for a handler before it tells the sender that the handler is still running.
	FirstHold = time.Second

	// FreshTime is how long a streamed batch may wait at the receiver. After that, its messages may have been removed.
	FreshTime = FirstHold
)

const (
	MaxFailText = 512

	// AnswerOverhead is an upper bound on the bytes that a reply adds to a single handler result.
	AnswerOverhead = 128

	// MinJump is the minimum amount by which a sender advances its sequence numbers after a restart. It lets both
	// sides distinguish that jump from a range of real messages.
	MinJump = 1 << 24
)

// MessagesIn returns how many messages a range of sequence numbers contains, given its length. A range of at least
// MinJump includes a jump, so the result is then ifUnknown.
func MessagesIn(numbers, ifUnknown uint64) uint64 {
	if numbers >= MinJump {
		return ifUnknown
	}
	return numbers
}

func DisplayName(node string) string {
	if valid.Target(node) != nil {
		return fmt.Sprintf("%.64q", node)
	}
	return node
}
