package agent

import (
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/unicast"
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

// peerReportsRevoked reports whether the last peer that rejected this node's certificate gave revocation as the reason.
func peerReportsRevoked(s cluster.Stats) bool {
	return strings.Contains(s.Refusal.Reason, wiretext.Revoked)
}

// peerDroppedOutput reports whether a handler has failed only because the output of its command was too large.
func peerDroppedOutput(remote *unicast.RemoteError) bool {
	return remote.ExitCode == 0 && strings.Contains(remote.Text, wiretext.OnlyOutputFailed)
}

// explainPeerText is api.Explain for a cause that may end with a receiver's suggestion, which it moves to its own
// field. The text of a handler stays intact.
func explainPeerText(code api.Code, cause string, advice api.Advice, err error) *api.Fault {
	aside := ""
	if code != api.CodeHandlerFailed {
		cause, aside = wiretext.CutSuggestion(cause)
	}
	return api.Explain(code, "", cause, advice, err).WithAside(aside)
}

// plainWhy returns the text of a stored message's last attempt without the receiver's suggestion, or "" if it has none.
// An outbox keeps that text as it has arrived.
func plainWhy(why string) string {
	if before, aside := wiretext.CutSuggestion(why); aside != "" {
		return before
	}
	return ""
}
