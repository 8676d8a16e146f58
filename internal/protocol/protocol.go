// Package protocol is the table of the protocol levels and reserved topics that nodes use with each other.
// Package codec defines the formats, and package wiretext the texts that peers parse.
//
// Nodes of every release depend on these values, so none may change or be reused.
package protocol

import "strings"

// The protocol levels of a Messenger. Each includes the ones before it. A sender asks for a peer's level with
// [TopicHello], and uses a feature only if the peer has reached that feature's level.
const (
	LevelUnknown      = 0 // the peer has not answered yet
	LevelBase         = 1 // calls, pushes and streams
	LevelHeaders      = 2 // headers, short frames and splices; published as codec.Protocol
	LevelLinks        = 3 // bulk connections, tunnels and pipelined batches; published as codec.LinksProtocol
	LevelPushSeries   = 4 // numbered pushes, which can be resent after a connection breaks
	LevelJobResults   = 5 // the attempt numbers and results of stored messages
	LevelJobPrefetch  = 6 // jobs that are sent while earlier ones are being committed; see codec.Job.Place
	LevelSharedOutbox = 7 // jobs from a shared outbox
	LevelJobIsolation = 7 // jobs that must run alone in their worker after a crash
	LevelExtraCalls   = 8 // up to 1,024 concurrent calls per connection by default
	LevelJobIDs       = 9 // the job IDs of stored messages for a node

	LevelCurrent = LevelJobIDs // the level of this release
)

// GossipDirectBroadcasts is the first version of memberlist's delegate protocol that supports direct best-effort
// broadcasts. A node announces it as its maximum version, which every alive message carries. The node's current version
// stays 0, because earlier releases would otherwise reject its state exchanges.
const GossipDirectBroadcasts = 1

func IsReserved(topic string) bool { return strings.HasPrefix(topic, "$") }

// Pings and sends that control the connection between two Messengers.
const (
	TopicHello  = "$hello"  // asks for the peer's protocol level
	TopicSplice = "$splice" // carries a connection through a relay
	TopicCancel = "$cancel" // lists the calls that the sender has abandoned
	TopicPushed = "$pushed" // asks for the receiver's position in a series of pushes; an empty reply means unknown
)

// Topics of package unicast.
const (
	TopicStream     = "$stream" // carries the frames of streams
	TopicLine       = "$line"   // requests and releases a group member's slots; see codec.Line
	TopicGroupStats = "$groups" // returns a node's GroupStats as JSON
	TopicQuery      = "$query"  // returns the state of the handler that a query has started; see HeaderQuery
)

// Topics of package broadcast.
const (
	TopicBroadcast      = "$broadcast"       // carries reliable broadcasts
	TopicBroadcastBatch = "$broadcast.batch" // carries best-effort broadcasts that are sent directly
	TopicBroadcastClock = "$broadcast.clock" // notifies a sender that its broadcasts were rejected because of its clock
	TopicBroadcastDown  = "$broadcast.down"  // returns the members that are down, one name per line
)

// Topics of package outbox.
const (
	TopicOutbox       = "$outbox"        // carries batches of stored messages
	TopicOutboxJob    = "$outbox.job"    // carries one attempt of a group job
	TopicOutboxResult = "$outbox.result" // asks for the result of a group job's attempt
	TopicOutboxRun    = "$outbox.run"    // asks about a running handler
	TopicOutboxServed = "$outbox.served" // never sent; reserving it marks a mailbox that has served group jobs
)

// Topics of packages pubsub, rekey and status.
const (
	TopicPubsub = "$topics" // carries published messages and subscriptions
	TopicKeys   = "$keys"   // changes the gossip keys; published as rekey.Topic
	TopicStatus = "$status" // returns a node's status report
)

// Queries that only agents answer. Package agent documents their formats.
const (
	TopicListener       = "$listener"        // asks whether a topic has a listener
	TopicListenerGroup  = "$listener.group"  // asks the same for a message to a group
	TopicListenerTopics = "$listener.topics" // returns the patterns of the listeners
)

// Topics of the agents' shared outbox. Packages sharedoutbox and replica document their formats.
const (
	TopicSharedOutbox = "$jobs"         // carries an agent's calls to the host
	TopicJobChanged   = "$jobs.changed" // notifies an agent that is waiting for a job
	TopicReplica      = "$jobs.replica" // returns the report of a server of a replicated outbox
)

// Topics that are never sent. Package access uses them to find the identity behind a wrapped Mailbox.
const (
	TopicProbeIdentity = "$probe.identity" // reserving it fails with an error that carries the identity
	TopicProbeControl  = "$probe.control"  // baseline for that probe: reserving it fails only if the Mailbox rejects every unknown topic
)

// SharedSender is the name under which workers record the jobs of the shared outbox, whichever node hosts it.
// It is not a valid node name.
const SharedSender = "$shared"
