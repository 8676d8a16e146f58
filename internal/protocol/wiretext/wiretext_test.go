package wiretext

import "testing"

// TestTextsAreUnchanged repeats each text as a literal, because other releases cannot follow a change to the constant.
func TestTextsAreUnchanged(t *testing.T) {
	for _, tt := range []struct{ got, want, parsedBy string }{
		{KeyNeeded, "a gossip key is needed here", "cluster.explainRejection"},
		{CertificateNeeded, "a certificate is needed here", "cluster.explainRejection"},
		{CertificateRefused, "certificate refused: ", "cluster.explainRejection"},
		{NoCertificate, "it shows no certificate", "cluster.explainRejection"},
		{UnknownCA, "its certificate is signed by an authority that is not in ca.crt", "cluster.explainRejection"},
		{OtherCluster, "its certificate is for another cluster", "cluster.explainRejection"},
		{CertificateExpired, "its certificate has expired", "cluster.explainRejection, the doctor"},
		{CertificateNotYetValid, "its certificate is not valid yet", "cluster.explainRejection, the doctor"},
		{Revoked, "it is revoked", "cluster.explainRejection, agent.isCalledRevoked, the doctor"},
		{NotANode, "its certificate is not a node certificate", "cluster.explainRejection"},
		{CAExpired, "the authority of its certificate has expired", "cluster.explainRejection"},
		{UnknownInvitation, "its invitation is not known here", "cluster.explainRejection, trust.seedsError, the doctor"},
		{UnknownIssuer, "its issuer is not known here", "cluster.explainRejection, the doctor"},
		{Forged, "its certificate does not agree with its invitation or its issuer", "cluster.explainRejection"},
		{InvitationUsed, "its invitation has been used by another machine", "trust.RejectedError"},
		{InvitationSuperseded, "another invitation has taken its name", "trust.RejectedError"},
		{NameAdmitted, "a node has that name already", "trust.RejectedError"},
		{StaleInstance, "a newer instance of the node is known", "a home, in cluster.refuseHello"},
		{MapOwned, "owned keys", "share.checkKind, which compares the kinds of two nodes' maps"},
		{MapAged, "a maximum age", "share.checkKind"},
		{OtherNodes, "other nodes", "agent.peerCountsOtherMembers, in a rejected key change"},
		{NoListener, "no listener", "unicast.outcome; the status reporter of 0.2"},
		{Busy, "busy", "unicast.outcome"},
		{Forbidden, "its policy does not allow this node to send that", "unicast.outcome"},
		{KeyReused, "its idempotency key belongs to another message", "unicast.isKeyReused"},
		{FailureMark, " [failure code=", "unicast.handlerError"},
		{NoFreeSlot, "no free slot", "the outbox of 0.2"},
		{TargetDown, ", but nothing listens behind it: ", "netconn.refusal"},
		{NoListenerForTopic, "no listener for topic ", "agent.peerNamesTopic"},
		{DidYouMean, "did you mean ", "agent.peerNamesTopic; server.withoutSuggestion, which hides topic names from scoped callers"},
		{CommandNotStarted, "its command could not start: ", "agent.peerCouldNotStart"},
		{HandlerCannotRun, "(its handler cannot run", "agent.peerCouldNotStart"},
		{NoBroadcasts, "the node does not accept broadcasts", "agent.peerRejectsBroadcasts"},
		{Shed, "shed because it could not finish in time", "unicast.outcome"},
		{NoFreeListener, "no listener was free in time", "agent.peerHadNoFreeListener"},
		{NoResult, "no result: ", "delivery.IsUnreported"},
		{ListenerTimeout, "it exceeded its listener's timeout of ", "client.isTimeout, and the Python and JavaScript clients"},
		{OnlyOutputFailed, "the command succeeded (exit status 0), but ", "api.Reply.HasSucceeded"},
		{UnknownRoute, "the agent has no ", "client.isUnknownRoute"},
		{TopicsField, `"topics"`, "client.rejectsTopicsField"},
		{RestartAdvice, `; restart it with "parley agent"`, "api.remoteStopReason"},
		{Behind, "behind ", "client.releasedBehind; the command line of 0.3"},
		{Failed, "%s failed (%s): ", "the Python client, which removes the outcome"},
		{PeerRefused, "is refused: ", "doctor.isRevokedSeed"},
		{HandshakeStalled, "the handshake stalled", "doctor.interference"},
		{CaptivePortal, "a captive portal", "doctor.interference"},
		{Proxy, "the proxy ", "doctor.interference"},
		{ProxyProtocol, "a load balancer sends the PROXY protocol, which nodes do not read; turn that off for the gossip port", "doctor.interference"},
		{LeafBehindProxy, "it dials through a proxy", "doctor.isBehindProxy"},
		{CharterFile, "file with the charter", "doctor.isAboutCharterFile"},
		{StillLeaving, "the agent is still leaving; it should exit within ", "api.TimeToLeave"},
		{MoveAside, `"mv %s %s"`, "doctor.quotedMove"},
		{LostCharter, "lost its charter", "doctor.isAboutCharterFile"},
		{AllowsTooMuch, "allows more than it appears to", "doctor.isExcess"},
		{PublishedPolicy, "the published policy", "doctor.isAboutPublishedPolicy"},
	} {
		if tt.got != tt.want {
			t.Errorf("the text %q was changed to %q, but it is parsed by %s", tt.want, tt.got, tt.parsedBy)
		}
	}
}
