package agent

import (
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/unicast"
)

// This file is the only place in the agent that inspects the text of errors.
//
// A node rejects a message with a status and a text. The wire format has no field for the finer distinctions below,
// so they are recognized by phrases in the text. Those phrases are therefore part of the wire format, and package
// wiretext defines them.

func peerCouldNotStart(err error) bool {
	text := causeOf(err).Error()
	return strings.Contains(text, wiretext.CommandNotStarted) || strings.Contains(text, wiretext.HandlerCannotRun)
}

// peerHadNoFreeListener reports whether a "busy" rejection means that the message timed out in the queue.
func peerHadNoFreeListener(err error) bool {
	return strings.Contains(causeOf(err).Error(), wiretext.NoFreeListener)
}

func peerNamesTopic(text string) bool {
	return strings.HasPrefix(text, wiretext.NoListenerForTopic) || strings.Contains(text, wiretext.DidYouMean)
}

// peerCountsOtherMembers reports whether a node refused a key change because too few of the nodes in its own member
// list agree.
func peerCountsOtherMembers(text string) bool { return strings.Contains(text, wiretext.OtherNodes) }

func peerRejectsBroadcasts(err error) bool {
	return strings.Contains(err.Error(), wiretext.NoBroadcasts)
}

func peerReportsRevoked(s cluster.Stats) bool {
	return strings.Contains(s.Refusal.Reason, wiretext.Revoked)
}

func peerDroppedOutput(remote *unicast.RemoteError) bool {
	return remote.ExitCode == 0 && strings.Contains(remote.Text, wiretext.OnlyOutputFailed)
}

// explainPeerText is like api.Explain, but moves a receiver's suggestion from the end of cause to a separate field.
// It leaves a handler's error text intact.
func explainPeerText(code api.Code, cause string, advice api.Advice, err error) *api.Fault {
	aside := ""
	if code != api.CodeHandlerFailed {
		cause, aside = wiretext.CutSuggestion(cause)
	}
	return api.Explain(code, "", cause, advice, err).WithAside(aside)
}

// plainWhy strips the receiver's suggestion from the error text that an outbox stored for a message's last attempt.
// It returns "" if the text has no suggestion.
func plainWhy(why string) string {
	if before, aside := wiretext.CutSuggestion(why); aside != "" {
		return before
	}
	return ""
}
