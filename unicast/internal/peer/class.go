package peer

import (
	"strings"

	"github.com/parley-mesh/parley/internal/protocol"
)

// Class is a kind of traffic. Each has slots of its own at a peer, and a bulk connection of its own when it
// needs one, so that no class waits for another.
type Class uint8

const (
	User      Class = iota // Send and Request
	Jobs                   // for groups
	Lines                  // requests that wait for a member's slot
	Streams                // frames
	Topics                 // package pubsub
	Outbox                 // package outbox
	Broadcast              // package broadcast
	Own                    // all other reserved topics

	Classes = int(Own) + 1
)

// ClassOf returns the class of a call. job says that it is for a group.
func ClassOf(topic string, job bool) Class {
	family, _, _ := strings.Cut(topic, ".")
	switch {
	// A request to a line names a group too, so it must be told apart before the jobs.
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
