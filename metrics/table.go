package metrics

import "github.com/parley-mesh/parley/internal/monitor/statstable"

// The tables in this file have a row for every field of every Stats type; statstable.Row explains the notation. The
// series of one metric are disjoint, so they can be summed.

const omitted = statstable.Omitted

var clusterRows = []statstable.Row{
	{"members", "{status:Alive,Left,Failed}", "Members that this node lists, including itself."},
	{"observers", "Observers", "Live temporary nodes."},
	{"members_missing", "Missing", "Members, other than leaves, that this node expects and cannot reach."},
	{"seeds_dead", "DeadSeeds", "Seeds through which a restarted node could not join. A seed that left gracefully counts only if no other seed works."},
	{"health_score", "HealthScore", "0 when healthy; higher when this node or its network is slow."},
	{"metadata_bytes", "MetadataBytes", "Size of this node's gossiped record."},
	{"records_rejected_total", "Rejected.{reason:Metadata,Name,Address,Protocol,Members,Departed,Unsigned,Proof,Stale,Certificate}", "Member records rejected."},
	{"name_conflicts_total", "Conflicts", "Running nodes found with this node's name."},
	{"rejoin_attempts_total", "RejoinAttempts", "Background attempts to reach a seed or a departed member."},
	{"rejoin_successes_total", "RejoinSuccesses", "Background attempts that succeeded."},
	{"repairs_total", "Repairs", "State exchanges started because a peer's member list differed."},
	{"liveness_checks_total", "Asked", "Liveness checks sent."},
	{"pauses_total", "Sleeps", "Times that the process was paused or the clock jumped forward."},
	{"log_lines_dropped_total", "LogDropped", "Log lines dropped because the logger was slow, or the node had stopped."},
	{"events_dropped_total", "EventsDropped", "Membership events dropped because a reader was too slow."},
	{"gossip_accepted_total", "{origin:GossipSent=own}", "Best-effort broadcasts accepted for sending."},
	{"gossip_received_total", "GossipReceived", "Datagrams and streams with broadcasts that were delivered to this node."},
	{"gossip_dropped_total", "{reason:GossipBusy=busy,GossipDropped=queue_full,InboundDropped=slow_consumer,InboundIgnored=no_consumer,Malformed}", "Gossip messages and states rejected or dropped."},
	{"gossip_queue", "{direction:InboundQueued=in}", "Gossip messages queued."},
	{"gossip_direct_total", "{outcome:ReliableSent=ok,ReliableFailed=failed}", "Calls and streams with broadcasts that were sent to a gossip port."},
	{"gossip_rejected_total", "{kind:StreamsRefused=stream,PacketsRefused=packet}", "Gossip traffic that was malformed or over a limit."},
	{"gossip_handshakes", "Strangers.Pending", "Gossip handshakes in progress."},
	{"strangers_total", "Strangers.{kind:PlainPackets,SealedPackets,ForeignPackets,PlainStreams,ForeignStreams,RevokedStreams,MuteStreams,SurplusStreams}", "Gossip traffic that failed authentication."},
	{"certificate_rejected_timestamp_seconds", "Refusal.Time", "When a peer last rejected this node's certificate; 0 once one accepts it."},
	{omitted, "Refusal.{Node,Reason,Remedy}", "Text, which parley info shows."},
	{"leaves", "Leaves.Alive", "Live leaves."},
	{"leaf_homes", "Leaves.Homes", "Homes that this leaf is connected to."},
	{"leaf_guests", "Leaves.Guests", "Leaves that use this node as a home."},
	{"leaf_splices", "Leaves.Spliced", "Connections that this node forwards, as a home or a relay."},
	{"leaf_call_backs_total", "Leaves.CallBacks", "Callback connections that this leaf opened for callers."},
	{"leaf_calls_rejected_total", "Leaves.CallsRejected", "Callback requests that were forged, stale or over a limit."},
	{"leaves_refused_total", "Leaves.Refused", "Leaves and watching members that this node rejected."},
	{"ways_total", "Ways.{way:Direct,CallBack=call_back,Punched,Relayed}", "Connections dialed to other nodes, by route."},
	{"punches_failed_total", "Ways.PunchesFailed", "Failed attempts to reach a leaf by NAT hole punching."},
	{"address_searches_total", "Ways.Searches", "Searches for an address at which a node responds."},
	{"shared_states", "Shared.States", "States that this node shares, including Parley's internal ones."},
	{"shared_queued_bytes", "Shared.QueuedBytes", "Size of the shared state changes queued for peers."},
	{"shared_links", "Shared.Links", "Connections over which this node forwards shared state changes."},
	{"shared_sent_total", "Shared.Sent", "Shared state changes made on this node."},
	{"shared_received_total", "Shared.Received", "Shared state changes merged from other nodes."},
	{"shared_dropped_total", "Shared.Dropped", "Batches of changes that a peer did not accept and has to fetch later."},
	{"shared_rejected_total", "Shared.Rejected", "Batches of changes that the policy rejected, and failed merges."},
	{"shared_repairs_total", "Shared.Repairs", "Fetches of a shared state because a peer's digest differed."},
	{"shared_repair_bytes_total", "Shared.RepairBytes", "Bytes received by those fetches."},
	{"moves_total", "Leaves.Moves", "Changes of this node's local or public address."},
	{"services", "Services.{owner:Own=self,Known=peers}", "Services offered by this node, and those fetched from peers."},
	{"services_fetched_bytes", "Services.Bytes", "Memory used by the fetched services."},
	{"services_foreign_total", "Services.Elsewhere", "Services offered at a host that is not allowed."},
	{"service_queries_sent_total", "Services.Asked", "Service queries sent."},
	{"service_answers_total", "Services.{result:Learned,Lost,Rejected,Unasked}", "Answers to this node's service queries."},
	{"service_queries_received_total", "Services.{result:Served,Unsent,Busy,FromStrangers}", "Service queries received from peers."},
	{"service_answer_bytes_total", "Services.{direction:LearnedBytes=in,ServedBytes=out}", "Size of the answers to service queries."},
}

const (
	sentKinds     = "{kind:Push,Send,Request,Ping}."
	receivedKinds = "{kind:Push,Send,Request,Ping,PlainRequest,PlainPush}."
)

var mailRows = []statstable.Row{
	{"sent_total", sentKinds + "{outcome:OK,NotDelivered,Unknown,HandlerFailed}", "Completed calls. The kind ping includes Parley's internal calls."},
	{omitted, sentKinds + "Sent", "The sum of the outcomes."},
	{"sent_bytes_total", sentKinds + "BytesSent", "Size of the bodies sent."},
	{"retries_total", sentKinds + "Retried", "Attempts after the first."},
	{"resent_total", sentKinds + "Resent", "Retries of messages that may have arrived before."},
	{omitted, "{PlainRequest,PlainPush}.{Sent,OK,NotDelivered,Unknown,HandlerFailed,BytesSent,Retried,Resent}", "Nodes send no plain messages."},
	{"arrived_total", receivedKinds + "Received", "Messages that arrived, including those still being handled. Compare it with the results only as a sum over all kinds."},
	{"received_total", receivedKinds + "{result:Handled,HandlerErrors=handler_error,HandlerPanics=handler_panic,Timeouts=timeout,RepliesTooLarge=reply_too_large," +
		"NoListener,Busy,WrongNode,Closing,Unproven,Forbidden,Duplicates=duplicate,KeyReused,Expired,Overtaken,Forgotten}", "Messages received, by result. The kind ping includes Parley's internal calls."},
	{"pushes_missing_total", "Push.Missing", "Pushes that their senders accepted for this node and that never arrived."},
	{omitted, "{Send,Request,Ping,PlainRequest,PlainPush}.Missing", "Only the pushes of nodes are numbered."},
	{"received_bytes_total", receivedKinds + "BytesReceived", "Size of the bodies received."},
	{"unreadable_total", "{reason:NotUnderstood,Foreign}", "Received messages without a valid envelope."},
	{"cancellations_received_total", "Canceled", "Cancellations received."},
	{"cancellations_unsent_total", "CancelsUnsent", "Cancellations that did not reach the peer."},
	{"accepted_lost_total", "AcceptedLost", "Accepted messages still queued when the Messenger closed."},
	{"calls_shed_total", "Shed", "Sends and requests that this node rejected because their receiver was overloaded."},
	{"calls_in_flight", "InFlight", "Calls in progress."},
	{"handlers_running", "Handling", "Handlers in progress."},
	{"pushes_queued", "PushesQueued", "Pushes not yet written."},
	{"pushes_queued_bytes", "PushesQueuedBytes", "Size of the pushes not yet written."},
	{"pushes_lost_total", "PushesLost.{reason:ConnectionLost,NodeGone,Closed}", "Queued pushes that were never written."},
	{"pushes_lost_bytes_total", "PushesLost.Bytes", "Size of the lost pushes."},
	{"connections", "Connections", "Open outgoing connections."},
	{"dials_total", "Dials", "Attempts to connect to a peer's messaging endpoint."},
	{"dial_failures_total", "DialFailures", "Attempts to connect that failed."},
	{"connections_closed_total", "{reason:Evictions=evicted,IdleClosed=idle,Lost,SilentLinks=silent}", "Outgoing connections that were closed."},
	{"heartbeats_total", "Heartbeats", "Liveness checks of silent connections."},
	{"unresponsive_total", "Unresponsive", "Times that a peer failed its heartbeats."},
	{"relayed_total", "Relay.{role:Sent,PassedOn=forwarded,Refused=rejected,Arrived}", "Messages relayed through a third node."},
	{"streams", "Streams.Open", "Open streams."},
	{"stream_buffered_bytes", "Streams.{direction:Waiting=in,Queued=out}", "Stream data not yet read, or not yet acknowledged."},
	{"streams_opened_total", "Streams.{direction:Opened=out,Accepted=in}", "Streams opened."},
	{"stream_open_failures_total", "Streams.{direction:NotOpened=out,Refused=in}", "Streams that were not opened."},
	{"streams_ended_total", "Streams.{result:Finished,Lost,TimedOut,Reset,Damaged}", "Streams that finished or failed."},
	{"stream_messages_total", "Streams.{direction:MessagesSent=out,MessagesReceived=in}", "Messages on streams."},
	{"stream_bytes_total", "Streams.{direction:BytesSent=out,BytesReceived=in}", "Size of the messages on streams."},
	{"stream_frames_total", "Streams.{direction:FramesSent=out,FramesReceived=in}", "Frames of streams."},
	{"stream_frames_resent_total", "Streams.FramesResent", "Frames retransmitted."},
	{"stream_frames_dropped_total", "Streams.{reason:FramesAgain=duplicate,FramesUnknown=unknown,FramesRefused=malformed}", "Received frames that were dropped."},
	{omitted, "Peers", "See peerRows."},
	{omitted, "{RepListener,PullListener,PlainRepListener,PlainPullListener}", "See socketRows."},
}

var groupRows = []statstable.Row{
	{"slots", "Slots", "Messages that the node handles concurrently; 0 if there is no limit."},
	{"running", "Running", "Handlers in progress."},
	{"waiting", "Waiting", "Senders waiting for a slot."},
	{"received_total", "{result:Handled,Failed,Rejected}", "Messages received for the group. Rejected ones were returned to their sender."},
}

var backlogRows = []statstable.Row{
	{"jobs", "{state:Waiting,Delayed,Running,Dead}", "Jobs that this node stores for the group. The sum over all nodes is the group's backlog."},
	{"oldest_job_seconds", "OldestSeconds", "Longest wait for a worker among the jobs that this node stores for the group, excluding delays and backoff; 0 if there is none."},
	{omitted, "Isolated", "Included in the waiting and running jobs. The groups command shows it."},
}

var peerRows = []statstable.Row{
	{omitted, "Node", "The label peer."},
	{"connections", "Connections", "Open connections to the peer."},
	{"heard_timestamp_seconds", "Heard", "When a connection to the peer was last read."},
	{"unresponsive_timestamp_seconds", "Unresponsive", "When the peer stopped responding; absent while it responds."},
	{"pushes_lost_total", "PushesLost.{reason:ConnectionLost,NodeGone,Closed}", "Pushes for the peer that were never written."},
	{"pushes_lost_bytes_total", "PushesLost.Bytes", "Size of those pushes."},
	{"pushes_dropped_total", "PushesDropped.{reason:Duplicates=duplicate,Overtaken,NoListener,Busy,WrongNode,Unproven,Forbidden,HandlerFailed,Missing}", "Pushes from the peer that were not handled."},
}

var socketRows = []statstable.Row{
	{"connections", "{state:Pipes=open,Pending=handshake,Dialing}", "Connections."},
	{"messages_in_progress", "Handling", "Messages being handled, or outstanding requests."},
	{"messages_unsent", "Unsent", "Messages not yet written."},
	{"connections_opened_total", "{direction:Dialed=out,Accepted=in}", "Connections established."},
	{"connection_failures_total", "{step:DialFailures=dial,AcceptErrors=accept}", "Failures to dial or accept."},
	{"handshake_failures_total", "HandshakeFailed", "Connections that did not complete the handshake."},
	{"unidentified_total", "Unidentified", "Connections rejected for their identity."},
	{"over_limit_total", "Refused", "Connections rejected at any limit."},
	{"over_sublimit_total", "{limit:OverPending=handshakes,OverPerPeer=per_peer}", "Connections rejected at a limit other than the total connection limit."},
	{"stalls_total", "Stall", "Peers disconnected because they did not read."},
	{"messages_total", "{direction:MessagesIn=in,MessagesOut=out}", "SP messages."},
	{"bytes_total", "{direction:BytesIn=in,BytesOut=out}", "Size of the SP messages."},
	{"dropped_total", "{reason:TooLarge,Malformed,Dropped=unhandled,RepliesLost=reply_lost,LateReplies=late_reply,Filtered,Expired,Skipped,Unheard,SendLost,Declined}", "Messages rejected or dropped."},
	{"resent_total", "Resent", "Messages resent after a lost connection."},
	{"panics_total", "Panics", "Panics recovered."},
}

var broadcastRows = []statstable.Row{
	{"sent_total", "{kind:GossipSent=best_effort,ReliableSent=reliable}", "Broadcasts sent."},
	{"unsent_total", "{kind:GossipRefused=best_effort,ReliableRefused=reliable}", "Broadcast calls that sent nothing."},
	{"recipients_total", "{outcome:MembersHandled=handled,MembersWritten=written,MembersFailed=failed}", "Recipients of reliable broadcasts."},
	{"received_total", "{kind:GossipReceived=best_effort,ReliableReceived=reliable}", "Broadcasts received from peers, excluding duplicates."},
	{"duplicates_total", "{kind:GossipDuplicates=best_effort,ReliableDuplicates=reliable}", "Duplicate broadcasts received."},
	{"relayed_total", "{outcome:GossipRelayed=ok,RelaysDropped=dropped}", "Best-effort broadcasts to be carried for leaves and observers."},
	{"caught_up_total", "CaughtUp", "Broadcasts fetched from a member's log."},
	{"handled_total", "Handled", "Handler calls."},
	{"handler_errors_total", "HandlerErrors", "Handler calls that failed or panicked."},
	{"handler_panics_total", "HandlerPanics", "Handler calls that panicked."},
	{"unhandled_total", "{reason:Skipped,Busy,Expired,Dropped,Malformed,Forbidden}", "Received broadcasts that were rejected or dropped."},
	{"unverified_total", "{reason:Unproven,Old}", "Malformed broadcasts whose signature or time was wrong."},
	{"messages", "{state:QueueMessages=queued,QueueWaiting=waiting,RecentMessages=recent}", "Broadcasts in memory."},
	{"memory_bytes", "{state:QueueBytes=queued,RecentBytes=recent}", "Size of the broadcasts in memory."},
	{omitted, "{MaxQueueMessages,MaxQueueBytes}", "See parley_limit."},
	{omitted, "{MaxMessage,MaxGossip,Fanout}", "Settings of one call, which have no present use."},
}

var netRows = []statstable.Row{
	{"listeners", "Listeners", "Open listeners of Node.Listen."},
	{"connections", "{direction:Outgoing=out,Incoming=in}", "Connections of Node.Dial and Node.Listen."},
	{"dials_total", "{outcome:Dialed=ok,DialFailed=failed}", "Dials to the listener of a node or group."},
	{"relayed_total", "Relayed", "Dials that succeeded through a relay."},
	{"passed_over_total", "PassedOver", "Group members that rejected a dial or were too slow, when another member accepted it."},
	{"accepted_total", "Accepted", "Incoming connections that reached a listener."},
	{"refused_total", "Refused.{reason:NoListener,NotInGroup,Forbidden,Busy,Closing,Handshake}", "Incoming connections that were rejected."},
	{"cut_total", "{reason:Lost,Revoked,Abandoned}", "Connections that this node closed because the peer was gone, was no longer trusted, or did not read the last bytes."},
}

var topicRows = []statstable.Row{
	{"published_total", "Published", "Messages published by this node."},
	{"incomplete_total", "Incomplete", "Messages published while a member's subscriptions were not known."},
	{"copies_total", "{outcome:Sent,Dropped}", "Copies of published messages, one for each node and group."},
	{"interest_calls_total", "{kind:Fetches=fetch,Notified=notify}", "Calls that keep publishers informed of subscriptions."},
	{"received_total", "{result:Received=accepted,Unmatched,Forbidden}", "Copies that arrived at this node."},
	{"deliveries_total", "{result:Handled,Failed,Missed}", "Messages for this node's subscriptions, counted once per subscription."},
	{"subscriptions", "Subscriptions", "Open subscriptions."},
	{"patterns", "Patterns", "Distinct pairs of pattern and group among the subscriptions."},
	{"kept", "Kept", "Topics whose last message this node retains."},
	{"kept_bytes", "KeptBytes", "Size of the retained messages."},
}

var outboxRows = []statstable.Row{
	{"messages", "{state:Pending,Delayed,Dead}", "Waiting messages, delayed ones and dead letters."},
	{"size_bytes", "{state:PendingBytes=pending,DeadBytes=dead}", "Size of the waiting and delayed messages, and of the dead letters."},
	{"results", "Results", "Finished jobs that are retained."},
	{"results_bytes", "ResultBytes", "Size of the retained finished jobs, including their results."},
	{"receivers", "Receivers", "Receivers with waiting messages."},
	{"keys", "Keys", "Idempotency keys remembered."},
	{"puts_total", "{outcome:Puts=ok,PutsFailed=failed}", "Calls of Put."},
	{"commits_total", "{outcome:Commits=ok,CommitsFailed=failed}", "Transactions."},
	{"batches_total", "Batches", "Batches sent."},
	{"batches_unanswered_total", "Unanswered", "Batches that got no response."},
	{"delivered_total", "Delivered", "Messages acknowledged as handled."},
	{"handler_errors_total", "Failures", "Handler errors that receivers reported."},
	{"dead_letters_total", "{reason:Expired,Failed}", "Messages that became dead letters."},
	{"lost_total", "{reason:Vanished,Missed}", "Messages lost to disk damage, or lost by an inbox."},
	{"damaged_total", "Damaged", "Damaged items found on disk."},
	{"lost_attempts_total", "Lost", "Attempts whose group member disappeared without a result."},
	{"recoveries_total", "{reason:Salvaged,Diverged}", "Recoveries from a damaged or outdated file."},
	{"interventions_total", "{action:Removed,Retried}", "Messages removed or retried on request."},
	{omitted, "{Disabled,Remedy,WriteError}", "Text. parley_store_faults reports whether it is set."},
}

var inboxRows = []statstable.Row{
	{"waiting_bytes", "Waiting", "Size of the batches queued or being handled."},
	{"streams", "Streams", "Sender streams remembered."},
	{"streams_evicted_total", "Forgotten", "Streams evicted for newer ones."},
	{"received_total", "{result:Handled,Duplicates=duplicate,Failures=handler_error,NotNow,Forbidden,Expired,Skipped}", "Deliveries from outboxes."},
	{"missed_total", "Missed", "Messages that this inbox acknowledged and later lost."},
	{"batches_rejected_total", "{reason:Busy,Malformed}", "Batches rejected."},
	{"commits_total", "{outcome:Commits=ok,CommitsFailed=failed}", "Transactions."},
	{"damaged_total", "Damaged", "Damaged items found on disk."},
	{omitted, "{Disabled,Remedy,WriteError}", "Text. parley_store_faults reports whether it is set."},
}
