package peer

import (
	"strings"

	"github.com/parley-mesh/parley/internal/protocol"
)

// A Class is a kind of traffic. Each class has separate slots for each peer, and a separate bulk connection when it
// needs one, so that classes do not block each other.
type Class uint8

const (
	User      Class = iota // Send and Request
	Jobs                   // messages to groups
	Lines                  // requests to reserve a group member's slots
	Streams                // stream frames
	Topics                 // package pubsub
	Outbox                 // package outbox
	Broadcast              // package broadcast
	Own                    // all other reserved topics

	Classes = int(Own) + 1
)

// ClassOf returns the class of a call on topic. job specifies whether the call is addressed to a group.
func ClassOf(topic string, job bool) Class {
	family, _, _ := strings.Cut(topic, ".")
	switch {
	// A slot reservation is also addressed to a group, so this case must come first.
	case family == protocol.TopicLine:
		return Lines
	case job:
		return Jobs
	case !protocol.IsReserved(topic):
		return User
	case family == protocol.TopicStream:
		return Streams
	case family == protocol.TopicPubsub:
		return Topics
	case family == protocol.TopicOutbox:
		return Outbox
	case family == protocol.TopicBroadcast:
		return Broadcast
	}
	return Own
}
