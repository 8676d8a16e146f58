package agent

import (
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// This file is the only place in the agent that reads the text of an error.
//
// A node rejects a message with a status and a text. The released format has no field for the finer
// causes below, so they are recognised by the words that released nodes send. Those words are
// part of the wire format: package wiretext pins them.

// peerCouldNotStart reports whether a rejection for lack of a listener means that its command could not start.
func peerCouldNotStart(err error) bool {
	text := causeOf(err).Error()
	return strings.Contains(text, wiretext.CommandNotStarted) || strings.Contains(text, wiretext.HandlerCannotRun)
}

// peerHadNoFreeListener reports whether a rejection as busy means that the message's time ended in the queue.
func peerHadNoFreeListener(err error) bool {
	return strings.Contains(causeOf(err).Error(), wiretext.NoFreeListener)
}

// peerNamesTopic reports whether the text of a rejection for lack of a listener names the topic, or near ones.
func peerNamesTopic(text string) bool {
	return strings.HasPrefix(text, wiretext.NoListenerForTopic) || strings.Contains(text, wiretext.DidYouMean)
}

// peerCountsOtherMembers reports whether a node has refused a change of keys because too few of the
// members that it knows agree.
func peerCountsOtherMembers(text string) bool { return strings.Contains(text, wiretext.OtherNodes) }

// peerRejectsBroadcasts reports whether a rejection for lack of a listener means that the node has not opened
// package broadcast.
func peerRejectsBroadcasts(err error) bool {
	return strings.Contains(err.Error(), wiretext.NoBroadcasts)
}

// isCalledRevoked reports whether the last peer that rejected this node's certificate gave revocation as the reason.
func isCalledRevoked(s cluster.Stats) bool {
	return strings.Contains(s.Refusal.Reason, wiretext.Revoked)
}
