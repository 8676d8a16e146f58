package agent

import "strings"

// This file is the only place in the agent that reads the text of an error.
//
// A node rejects a message with a status and a text. The released format has no field for the finer
// causes below, so they are recognised by the words that released nodes send. Those words are
// part of the wire format: TestPeerTexts fails if the hub stops sending them.

// peerCouldNotStart reports whether a rejection for lack of a listener means that its command could not start.
func peerCouldNotStart(err error) bool {
	text := causeOf(err).Error()
	return strings.Contains(text, "its command could not start: ") || strings.Contains(text, "(its handler cannot run")
}

// peerHadNoFreeListener reports whether a rejection as busy means that the message's time ended in the queue.
func peerHadNoFreeListener(err error) bool {
	return strings.Contains(causeOf(err).Error(), "no listener was free in time")
}

// peerNamesTopic reports whether the text of a rejection for lack of a listener names the topic, or near ones.
func peerNamesTopic(text string) bool {
	return strings.HasPrefix(text, "no listener for topic ") || strings.Contains(text, "did you mean")
}

// peerCountsOtherMembers reports whether a node has refused a change of keys because too few of the
// members that it knows agree.
func peerCountsOtherMembers(text string) bool { return strings.Contains(text, "other nodes") }
