//go:build integration

package manual

// This file lists the tests that verify the claims of the manual, each as DIRECTORY.TestName. promises_test.go checks
// that every claim has an entry and that every test exists.

// noPromise marks a table cell that makes no guarantee, and so needs no test.
const noPromise = "-"

// deliveryClaims mirrors the table "Under faults" in docs/reference/delivery.md. The four columns are Push; Send and
// Request; Stream; and the outbox.
var deliveryClaims = map[string][4]string{
	"no fault": {
		"unicast.TestSendRequestPushPing unicast.TestPushesKeepTheirOrder",
		"unicast.TestSendRequestPushPing",
		"unicast.TestStream test/faults/chaos.TestStreamBodies",
		"outbox.TestKill outbox.TestReceiverJoinsLater examples.TestExactlyOnce",
	},
	"connections break": {
		"unicast.TestUnwrittenPushesContinueOnNextConnection unicast.TestPushesSurviveBreaks test/sim/leaves.TestReceiverCountsMissingPushes",
		"unicast.TestConnectionLostMidRequest test/faults/processes.TestResets test/faults/processes.TestLoss",
		"test/faults/chaos.TestStreams",
		"outbox.TestLostAnswers",
	},
	"the node name is unknown": {
		"test/sim/cluster.TestSendToUnavailableNodeFailsLocally",
		"test/sim/cluster.TestSendToUnavailableNodeFailsLocally",
		"unicast.TestStreamsAreRefused",
		"cmd/parley.TestOutboxOutlivesItsNodes",
	},
	"the receiver restarts": {
		"unicast.TestUndeliverablePushesAreCountedAsLost",
		"unicast.TestNodeIsAwaited test/faults/processes.TestRollingRestart",
		"unicast.TestStreamsAndShutdown unicast.TestStreamsOfARestartedNodeAreLost",
		"outbox.TestReceiverJoinsLater cmd/parley.TestOutboxWaitsForListeners",
	},
	"the receiver is killed while handling": {
		"unicast.TestUndeliverablePushesAreCountedAsLost",
		"unicast.TestOnlyIdempotentCallIsResentToNewInstance test/faults/processes.TestKill",
		"unicast.TestStreamsOfARestartedNodeAreLost unicast.TestStreamFailsWhenPeerIsKilled cmd/parley.TestCopy",
		"outbox.TestKill cmd/parley.TestOutboxListener",
	},
	"the sender is killed": {
		"test/sim/leaves.TestPushesOfADeadInstanceDoNotOvertake",
		"unicast.TestHandlerIsCancelledWhenSenderDies",
		"unicast.TestStreamFailsWhenPeerIsKilled",
		"outbox.TestKill",
	},
	"a network partition occurs and heals": {
		"unicast.TestUnresponsivePeerOfPushes",
		"unicast.TestUnresponsivePeer test/faults/processes.TestPartition unicast.TestSilentPeerCannotBlockCallPastItsContext test/sim/wan.TestCallFlowsSoonAfterTheRepairOfASlowLink",
		"unicast.TestStreamOutlivesItsConnections unicast.TestStreamOutlivesAFailureThatIsRefuted unicast.TestStreamTimeout",
		"outbox.TestMachine",
	},
	"only these two nodes cannot reach each other": {
		noPromise,
		"test/faults/netns.TestOneWayFirewall unicast.TestCallInProgressFailsOverToRelay",
		"unicast.TestStreamThroughRelay",
		"outbox.TestResultComesThroughARelay test/faults/netns.TestOutboxThroughAThirdNode",
	},
	"the receiver is slow": {
		"unicast.TestPushesToSlowNodeAreBoundedAndBlockNothingElse",
		"unicast.TestRequestsInFlightAreBounded unicast.TestBlockedCallsLeaveCapacityForOtherTopics test/faults/processes.TestSlowReceiver test/scenarios.TestShedCallsAreReported",
		"unicast.TestStreamBackPressure",
		"outbox.TestPutRefuses outbox.TestReceiversDoNotWaitForEachOther",
	},
	"a listener shuts down gracefully": {
		"test/faults/processes.TestReceiverStopsUnderABacklog cmd/internal/handler/runner.TestModelOfHubAndRunners cmd/internal/agent/hub.TestDrainingListenerGetsQueuedPushes cmd/internal/handler/runner.TestEndOfGraceCountsThePushes",
		"cmd/internal/agent/hub.TestDrainingListenerGetsQueuedPushes",
		noPromise,
		"cmd/internal/handler/runner.TestModelOfHubAndRunners",
	},
	"a home or relay stops": {
		"test/sim/leaves.TestPushesSurviveARollingRestart test/faults/processes.TestHomesRestartUnderABacklog",
		"test/sim/leaves.TestWorkBetweenLeavesSurvivesPathChanges",
		"test/sim/leaves.TestWorkBetweenLeavesSurvivesPathChanges",
		noPromise,
	},
	"a listener is frozen": {
		"cmd/internal/agent/hub.TestFrozenListenerLeavesItsTopicToAnother cmd/internal/agent/hub.TestFullQueueBlocksOnlyItsSender",
		"cmd/internal/agent/hub.TestFrozenListenerOffersNoSlotToItsGroup cmd/internal/agent/session.TestSilentClientIsFrozenUntilItsNextByte",
		noPromise,
		"cmd/internal/agent/hub.TestTimeoutOfAClient",
	},
	"a job hangs or crashes its worker": {
		noPromise,
		noPromise,
		noPromise,
		"cmd/internal/agent/hub.TestHungJobTakesOneSlot cmd/internal/agent/hub.TestIsolationReservesOneProcess outbox.TestOnlyTheJobThatCrashesItsNodeIsCharged",
	},
	"the handler fails": {
		"unicast.TestPushesDroppedAreCounted",
		"unicast.TestHandlerOutcomes",
		"unicast.TestOpenerSeesHowHandlerFinished",
		"outbox.TestPoisonMessageBecomesDeadLetter",
	},
	"the timeout expires": {
		"unicast.TestPushesToSlowNodeAreBoundedAndBlockNothingElse",
		"unicast.TestCancelAfterWriteHasUnknownOutcome unicast.TestDeadlineReachesHandler unicast.TestCancelReachesTheHandler unicast.TestTTL",
		"unicast.TestStreamBackPressure",
		"outbox.TestExpiry outbox.TestClockIgnoresSystemClockChanges outbox.TestExpiredUnknown",
	},
	"the caller sends twice": {
		noPromise,
		"unicast.TestMessagesWithSameKeyAreHandledOnce unicast.TestKeyedRetryIsNotSentToARestartedReceiver cmd/parley.TestIdempotencyKeyAndTTLOfDirectCalls",
		noPromise,
		"outbox.TestKeys",
	},
	"the sender shuts down": {
		"unicast.TestShutdownDrainsPushes unicast.TestShutdownReportsLostPushes test/sim/leaves.TestStoppingSenderAwaitsConfirmations",
		"unicast.TestShutdownFinishesWorkInProgress unicast.TestShutdownReportsUnfinishedWork",
		"unicast.TestStreamsAndShutdown unicast.TestIdleStreamsDoNotDelayShutdown",
		"cmd/parley.TestOutboxOutlivesItsNodes",
	},
	"the disk is full or damaged": {
		noPromise,
		noPromise,
		noPromise,
		"outbox.TestDiskFull cmd/parley.TestDiskFull outbox.TestAnyByteDamaged outbox.TestSalvageKeepsUnreachableRecords outbox.TestVanishedDeadLetterIsNotDone cmd/parley.TestDataDirectories cmd/parley.TestUnreadableStoresAreDisabled",
	},
}

// securityClaims has an entry for each list item in SECURITY.md, keyed by the item's bold title.
var securityClaims = map[string][]string{
	"Loopback": {
		"cmd/parley.TestPorts", "cmd/parley.TestBadIdentities", "cmd/parley.TestInsecureAgentWarns",
		"unicast.TestNodeWithoutCertificateCannotCallSecuredNode", "cluster.TestOpenAddressNeedsANamedChoice",
	},
	"One user": {
		"test/interop/endpoints.TestOnlyAnInsecureNodeServesOtherUsers", "cluster.TestPrivateNodeRejectsAnotherUsersStream",
		"cluster.TestInsecureNodesOfDifferentUsersJoin",
	},
	"Other users outside Linux": {noPromise},
	"TLS": {
		"identity.TestHandshakeAndSealAuthenticateNames", "cluster.TestOnlyNodesWithCertificatesJoin",
	},
	"Policy": {
		"test/attack.TestInvalidCertificatesAreRejected", "unicast.TestPolicy", "broadcast.TestBroadcastPolicy",
		"outbox.TestPolicy", "sp.TestPolicyRestrictsFollowers",
	},
	"Other entry points": {
		"cmd/parley.TestSecuredClusterDisablesExtraEndpoints",
	},
	"One port": {"test/attack.TestOnlySharedPortsAreOpen"},
	"A restored or rebuilt node": {
		"cmd/internal/ca/authority/sim.TestOnlyServerIsRebuiltFromAnOldBackupOfTheCA",
		"cmd/internal/ca/authority/sim.TestInvitationThatWorksAgainAfterARestoreIsContested",
	},
	"Endpoints that a Go program looks up": {"test/scenarios.TestWrappedDirectoryKeepsTLSForSP"},
	"An old gossip key":                    {"cmd/parley.TestGossipKeysRotateWhileNodesRun"},
	"On the network path": {
		"identity.TestHandshakeAndSealAuthenticateNames", "cluster.TestPacketEncryption", "cluster.TestGossipKeyBlocksForgedPackets",
		"unicast.TestImpostorAtNodeAddressGetsNoMessage", "cluster.TestForgedAliveMessagesAreRejected", "test/attack.TestReplay",
		"broadcast.TestOldSignedGossipIsRejected",
	},
	"With access to the ports": {
		"cluster.TestStalledHandshakesDoNotBlockMembers", "test/attack.TestMuteConnectionsTLS", "cluster.TestUnauthenticatedPeerCannotForceAllocation",
		"test/attack.TestEndlessHandshakeTLS", "test/attack.TestHandshakeFloodDoesNotBlockMembers", "cluster.TestTransportLimitsStreams",
		"netconn.TestSilentAndMalformedDialersAreDropped", "netconn.TestHandshakesAreBounded",
		"internal/auth/trust.TestUnknownPeerLearnsAndChangesNothing", "internal/auth/trust.TestOfferFromAnUnknownPeerIsBounded",
		"internal/auth/trust.TestCharterIsNotSentToAnUnknownPeer", "internal/auth/charter.TestIntroductionHasOnlyOneGrant",
	},
	"With the gossip key": {
		"cluster.TestOnlyNodesWithCertificatesJoin", "cluster.TestForgedAliveMessagesAreRejected", "cluster.TestMemberSurvivesForgedVerdict",
		"cluster.TestLiveMemberSurvivesFloodOfVerdicts", "cluster.TestRestartInFullCluster", "cluster.TestCheckProvesNameAndInstance",
		"cluster.TestReplayedInstancesDoNotHideRealInstance", "test/attack.TestReflection",
		"broadcast.TestForgedGossip", "cmd/parley.TestGossipKeysRotateWhileNodesRun",
	},
	"Impersonation": {
		"cluster.TestOnlyANodeWithTheSameCertifiedNameCountsAsARival",
		"unicast.TestForgedSenderNameIsRejected", "unicast.TestMessageIDOfAnotherNodeGivesNoAccess", "unicast.TestStreamIDsOfOthers",
		"broadcast.TestForgedGossip", "sp.TestNamedConnectionsAreAuthenticated",
	},
	"Groups": {"test/scenarios.TestGroupPolicy", "internal/auth/policy.TestNewPolicyMustSayWhoMayEnterAndOffer"},
	"Fair shares": {
		"cluster.TestNewInstancesAreRateLimitedPerName", "cluster.TestChecksOfOneNameAreLimited",
		"cluster/internal/catalog.TestEarlierInstancesOfANameShareOneLimit", "cluster.TestOnlyTheCurrentInstanceKeepsItsServices",
		"cluster.TestMemberLogIsRateLimitedPerName", "unicast/internal/once.TestFullKeysLeaveCapacityForSmallSenders",
		"unicast/internal/once.TestRestartingSenderEvictsOnlyItsOwnInstances", "broadcast.TestFloodDelaysOthersByOneMessageAndLosesOnlyItsOwn", "outbox/internal/inbox.TestOneSenderCannotEvictOthersStreams",
		"outbox.TestForbiddenSender",
	},
	"Relays": {
		"unicast.TestRelayOffUsesNoRelayButAcceptsRelayedMessages", "test/sim/paths.TestRelayOffAllowsOnlyDirectRoutes",
		"unicast.TestCallFailsWhenNoRelayReachesNode", "unicast.TestSplicedRelay", "cluster.TestSplicesOfOneNameAreLimited",
	},
	"Malformed input": {
		"test/attack.TestForgedGossipFromMemberIsRejected", "test/attack.TestServiceAtThirdPartyAddressIsRejected", "test/attack.TestMemberCannotFloodBystander",
		"internal/auth/rekey.TestMaliciousNodeCannotLockOutAnother",
	},
	"Remaining capabilities": {
		"sp.TestPolicyRestrictsProviders", "broadcast.TestFalseReportSuppressesNoLaterMessage",
	},
	"Topics": {"pubsub.TestPolicyLimitsPublishersAndSubscribers", "pubsub.TestStateIsBoundedPerNodeName"},
	"Status reports": {
		"cmd/internal/doctor.TestReportsRespectThePolicy", "cmd/internal/doctor.TestTextFromOtherNodesIsEscaped", "cmd/internal/doctor.TestPageInChromium",
		"cmd/internal/doctor.TestWorkInChromium",
	},
	"Connections": {
		"netconn.TestDialerCannotClaimAnotherName", "netconn.TestListenerMustBeTheNamedNode", "netconn.TestDialRulesRestrictDialers",
		"netconn.TestOfferRulesRestrictProviders",
		"netconn.TestEnterRulesRestrictGroupMembers", "netconn.TestOneNodeCannotTakeAllConnections",
		"netconn.TestRevocationClosesConnections", "netconn.TestRenewalKeepsConnectionsAndExpiryClosesThem",
		"netconn.TestRenewalDoesNotExtendImpostorsConnection",
	},
	"Shared state": {
		"cmd/parley.TestMapAtAReaderWithoutAWriter",
		"test/sim/state.TestPolicyControlsWrites", "test/sim/state.TestNodeWithoutThePolicyWritesOnlyForItself",
	},
	"Revocation": {
		"test/sim/trust.TestRevokedMajorityLearnsOfItFromAnIssuer", "test/sim/trust.TestOnlyAnIssuerIsBelievedAlone",
		"test/sim/trust.TestRevokedMajorityLearnsOfItWithoutAnIssuer",
		"identity.TestPublishedListCannotBeForged", "identity.TestPublishedListIsNeverRolledBack",
		"test/sim/state.TestMemberCannotForgeARevocation", "cmd/parley.TestRevokePublishesTheList",
		"cmd/parley.TestRotateReportsDifferingRevocationLists",
		"unicast.TestRevoked", "cluster.TestRevokedOrExpiredMemberIsRejected", "cmd/parley.TestGossipKeysRotateWhileNodesRun",
		"cluster.TestNodeWithInvalidCertificateReceivesNoGossip", "internal/auth/trust.TestRevokedNodeNeverGetsTheNewKey",
	},
	"Nodes that were offline": {
		"test/sim/trust.TestNodeSendsNothingToItsRevokedSeed",
		"test/sim/trust.TestLeafLearnsThatItsOnlyHomeIsRevoked",
		"cmd/internal/ca/authority/sim.TestOutdatedServerLearnsFromALeaf",
		"test/sim/state.TestResumedNodePausesAllTraffic",
		"internal/auth/trust.TestCatchUpEndsOnceEnoughPeersRespond",
		"test/sim/trust.TestLateNetworkAfterResumeLeaksNothingToRevokedNodes",
		"test/sim/trust.TestNodeWithoutKnownPeersIsFoundByNewerNode",
		"internal/auth/trust.TestSlowUnknownPeerGetsBoundedTimeAndMemory",
	},
	"A stolen invitation": {
		"test/sim/trust.TestInvitationWorksOnce", "internal/auth/charter.TestInvitationIsUsedOnlyOnceItsUseIsSaved",
		"test/sim/trust.TestOneOfTwoRacingUsersWins",
		"internal/auth/charter.TestExcludedMachineLosesTheGossipKey",
		"test/sim/trust.TestCharterChangesFromBothSidesOfPartitionMerge",
	},
	"A stolen invitation for a pattern": {
		"test/sim/trust.TestPatternAdmitsMany",
	},
	"A withdrawn invitation": {
		"internal/auth/charter.TestWithdrawalBlocksOnlyNewNodes",
		"internal/auth/charter.TestStolenIssuerHonoursAWithdrawnPatternUntilItIsRevoked",
		"cmd/internal/ca/authority/sim.TestWithdrawnPatternKeepsItsNodes",
	},
	"A stolen issuer": {
		"internal/auth/charter.TestStolenIssuerAdmitsNobody",
		"internal/auth/trust.TestIssuerCannotActAsTheCA",
		"internal/auth/trust.TestBadIssuerIsSkipped",
		"internal/auth/trust.TestSlowIssuerIsSkipped",
		"internal/auth/charter.TestFloodOfCertificatesIsNotVerified",
		"test/sim/trust.TestStolenIssuerIsRevokedAndReplaced",
	},
	"An issuer stolen together with an invitation": {
		"internal/auth/charter.TestRevokedIssuerCannotExtendOrAdmit",
		"internal/auth/charter.TestInvitationOlderThanTheIssuersIsNotClosed",
		"internal/auth/charter.TestSmallCharterListsAllKeys",
		"internal/auth/charter.TestDecisionsThatNeedAllKeys",
		"cmd/internal/ca/authority.TestSyncAddsTheKeysOfAMassEnrollment",
	},
	"A dishonest agent": {
		"internal/auth/charter.TestUnreportedUseOfAnInvitationLocksOutItsNode",
		"internal/auth/trust.TestIssuerCannotHideANodeFromTheCA",
	},
	"The CA as a client": {"cmd/parley.TestCAAuthenticatesItself"},
	"The CA's clock": {
		"internal/auth/charter.TestCAWithAFastClockDelaysRevocation",
		"internal/auth/charter.TestRevocationDoesNotDependOnTheClock",
	},
	"Copies of the CA": {
		"internal/auth/charter.TestForksNeedBothSecrets",
		"internal/auth/charter.TestUnusedInvitationEvictsNobody",
		"internal/auth/charter.TestLaterInvitationWinsOnceItIsUsed",
		"internal/auth/charter.TestAnyOrderLosesNoRevocationAndAcceptsNoForgery",
	},
	"A stolen CA": {
		"internal/auth/charter.TestFirstHandoverWins",
		"internal/auth/charter.TestSuccessorInheritsAThiefsDecisions",
		"test/sim/trust.TestCAIsReplacedWithoutDowntime",
	},
	"Expiry": {
		"test/sim/trust.TestAdoptionWithoutDowntime",
		"sp.TestExpiredPeersAreDisconnected", "unicast.TestExpiryOfRenewedCertificateLosesNothing", "sp.TestPushesDuringRenewal",
	},
	"On the same machine": {
		"internal/control/socket.TestSocketModes", "cmd/internal/agent/server.TestOtherUsersAreRefused", "cmd/parley.TestBadIdentities",
		"cluster.TestPrivateNodeIgnoresPacketWithForgedSource", "cluster.TestPrivateNodeSendsNoPacketToAnotherUser",
	},
	"In the socket's Unix group": {
		"cmd/internal/agent/server.TestSocketGroupPermissionsOnEveryRoute", "internal/control/socket.TestGroupCountsOnlyWhileTheModeHolds",
		"cmd/parley.TestProgramUnderItsOwnUser",
	},
	"With a scoped token or ticket": {
		"cmd/internal/agent/server.TestInvalidTokenFileOnlyRemovesRights",
		"cmd/internal/agent/server.TestScopesAgainstEveryRoute", "cmd/internal/agent/session.TestScopesAgainstEveryFrame",
		"cmd/internal/agent/server.TestReplacingTokensClosesStreamsThatLostRights", "cmd/parley.TestReloadAppliesTokens",
		"cmd/internal/agent/session.TestScopesReachOnlyJobsOfTheirTopics",
	},
	"At the monitor": {"cmd/parley.TestMonitor"},
	"In discovery": {
		"internal/net/discover.TestMulticastStaysInItsNetwork", "cluster.TestSeedCommand", "cmd/parley.TestSeedsFromACommand",
	},
	"At the HTTP gateway": {
		"cmd/internal/agent/server.TestToken", "cmd/internal/agent/server.TestUnauthenticatedRequestsAllGetTheSameResponse", "cmd/internal/agent/server.TestUnknownHostIsRejected",
		"cmd/internal/agent/server.TestOrigin", "cmd/internal/agent/server.TestPaths", "cmd/internal/agent/server.TestTickets",
		"cmd/internal/agent/server.TestConnectionsAreBounded", "cmd/internal/agent/server.TestStreamsAreBounded", "cmd/internal/agent/server.TestBodiesAreBounded",
		"cmd/internal/agent/server.TestSlowRequests",
	},
	"What a home sees": {"test/attack.TestHomeCannotReadRelayedTraffic", "cluster.TestHomeCannotAlterLeafRecord"},
	"Call-back requests": {
		"cluster.TestConnectRequestMustBeSignedFreshAndUnused", "cluster.TestCallBacksOfOneNameAreLimited", "cluster.TestReplayedSpliceRequestsDoNotUseUpRateLimit",
	},
	"Where a leaf connects": {"cluster.TestLeafCallsBackOnlyRequesterOrHome", "cluster.TestCallBacksOfOneNameAreLimited"},
	"Reachability checks":   {"cluster.TestDialBacksAtOtherHostsAreLimited"},
	"No open relay":         {"cluster.TestHomeIsNoOpenRelay", "cluster.TestRelayLeadsOnlyToSharedPortsOfLiveMembers"},
	"Hole punching": {
		"cluster/internal/dial.TestHolePunchingRejectsUnsafeTargets", "cluster/internal/dial.TestConnectsOfOneHomeAreLimited",
		"cluster/internal/dial.TestHolePunchingSendsBystanderOnlyTheGreeting",
	},
	"A leaf's address":     {"test/sim/paths.TestNoLeafDirectOnAnyNodeForcesRelaying"},
	"Additional addresses": {"cluster.TestProbesOfAdditionalAddressBackOff"},
	"Probers": {
		"test/sim/reach.TestPublicMemberCannotAssignAPrivateAddress", "test/sim/reach.TestLiarCannotChangeAConfirmedAddress",
		"test/sim/reach.TestSecondMemberCorrectsAFalseAddress", "test/sim/reach.TestOneFailedDialBackDoesNotDemoteAHome",
	},
	"A home's liveness reports": {
		"cluster.TestOnlyItsPresentHomesKeepALeafListed", "cluster.TestSingleHomeCannotMarkNodeFailed",
		"internal/auth/trust.TestHomesConfirmTenThousandLeavesInBulk",
	},
	"A leaf's ports": {"cluster.TestLeafOpensOnlySharedPorts"},
	"Quotas of a home": {
		"cluster.TestLeafCannotTakeOverControlConnectionOfAnother", "cluster.TestHomeLimitsControlConnections", "cluster.TestSplicesOfOneNameAreLimited",
		"cluster.TestLeafRateBoundsAllSplicesOfAName", "cluster.TestFirstHomeDisplacesASecond",
	},
	"Who can be a home": {"cluster.TestPolicyRestrictsHomes", "identity.TestMayBeHome"},
	"A stolen leaf":     {"cluster.TestRevocationClosesLeafConnections"},
	"Clusters without identities": {
		"cmd/parley.TestListenersSeeWhetherTheSenderIsProven", "cmd/parley.TestKeys",
	},
	"Plain SP programs": {
		"unicast.TestPlainEndpointIsOptInAndAnonymous", "unicast.TestPlainMessagesAreRoutedByEmptyTopic",
	},
	"Programs behind ports": {noPromise},
	"Gateway traffic":       {"cmd/internal/cli.TestSecuredAgentRefusesACleartextGateway", "cmd/internal/agent/server.TestTicketIsNeverUnscoped"},
	"Jobs on one topic":     {noPromise},
	"Files": {
		"unicast.TestPolicy", "cmd/parley.TestFilesOutOfReach",
	},
	"Shared outbox": {
		"outbox.TestWorkerAuthorizesHostAndOrigin", "cmd/internal/replicated/sharedoutbox.TestHostAppliesThePolicyToEveryCall",
		"cmd/internal/replicated/replica.TestOnlyServersReachRaft", "internal/monitor/status.TestWorkerTrustsThePeersOfItsListedServers",
	},
	"Disks": {
		"cmd/parley.TestDataDirectories",
	},
	"Handlers":          {"cmd/parley.TestHandlersCanReadTheKey"},
	"The CA":            {noPromise},
	"A copied identity": {noPromise},
	"A process that reaches only revoked nodes": {noPromise},
	"The network": {noPromise},
	"Secrets": {
		"cmd/internal/cli.TestSecretsAreNotAcceptedAsArguments", "cmd/internal/handler/shell.TestCommandInheritsNoSecretOrMemoryLimit",
		"cmd/parley.TestCACommands", "cmd/internal/cli.TestGossipKeySources", "cmd/parley.TestHTTPFlags",
		"cmd/parley.TestSecretsAreNotRevealed", "cmd/parley.TestSeedCommandRevealsNoInvitation",
	},
}
