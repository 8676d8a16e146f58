package cluster

import (
	"sync"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// Stats holds a node's current gauges, and its counters since Start.
type Stats struct {
	Alive     int // live members, including this node but not observers
	Left      int // members listed as left
	Failed    int // members listed as failed
	Observers int // live observers
	Missing   int // members that this node expects and cannot reach; see Node.Missing
	DeadSeeds int // seeds that are unusable for joining; see SeedStatus.Dead

	HealthScore   int // memberlist's health score; 0 is healthy, and higher means that this node or its network is slow
	MetadataBytes int // size of this node's metadata, at most 512

	Rejected  Rejected // rejected alive messages
	Conflicts uint64   // running nodes found with this node's name

	RejoinAttempts  uint64 // background state exchanges attempted
	RejoinSuccesses uint64 // background state exchanges that succeeded
	Repairs         uint64 // state exchanges started to reconcile member lists or refute a failure report
	Asked           uint64 // liveness checks sent
	Sleeps          uint64 // times the process was paused or the clock jumped ahead

	LogDropped    uint64 // log lines dropped because Config.Logger was too slow or the node had stopped
	EventsDropped uint64 // events dropped because a reader was too slow

	GossipSent     uint64 // best-effort broadcasts from this node that were accepted for sending
	GossipBusy     uint64 // best-effort broadcasts from this node that were rejected with ErrGossipBusy
	GossipDropped  uint64 // best-effort broadcasts that this node gave up before a member or leaf had them
	GossipReceived uint64 // payloads passed to package broadcast, except for calls

	InboundDropped uint64 // payloads dropped because package broadcast was too slow
	InboundIgnored uint64 // payloads that arrived while the node had no Broadcaster
	InboundQueued  int    // payloads waiting for package broadcast
	Malformed      uint64 // messages and states that could not be read

	ReliableSent   uint64 // calls and streams of package broadcast to the gossip port of a node that succeeded
	ReliableFailed uint64 // calls and streams that failed

	StreamsRefused uint64 // streams that were malformed or exceeded a limit
	PacketsRefused uint64 // packets that were malformed, or requested a packet to a non-member

	Strangers Strangers
	Refusal   Refusal // the latest rejection of this node's certificate, until a peer accepts it

	Services ServiceStats
	Leaves   LeafStats
	Shared   SharedStats
	Ways     WayStats
}

// WayStats counts this node's outgoing connections by route.
type WayStats struct {
	Direct   uint64 // directly to an address of the peer
	CallBack uint64 // opened by a leaf at this node's request
	Punched  uint64 // between two leaves, by NAT hole punching
	Relayed  uint64 // relayed by a home or another member

	PunchesFailed uint64 // failed hole punching attempts
	Searches      uint64 // searches for an address at which a peer responds
}

// SharedStats holds totals for all shared states; see [Node.Share].
type SharedStats struct {
	States      int // states that this node shares, including Parley's internal ones
	QueuedBytes int // size of the changes queued for forwarding to other nodes
	Links       int // connections to those nodes

	Sent     uint64 // changes made at this node
	Received uint64 // changes merged from other nodes
	// Dropped counts batches of changes that a peer did not accept, or that overflowed the queue. Peers fetch those
	// changes later.
	Dropped     uint64
	Rejected    uint64 // batches that the policy forbade, and data that a state could not merge
	Repairs     uint64 // fetches started because a peer may have had newer data
	RepairBytes uint64 // bytes received by those fetches
}

// LeafStats holds statistics about leaves and homes.
type LeafStats struct {
	Alive   int // live leaves, including observers
	Homes   int // homes that this leaf is connected to
	Guests  int // leaves that use this node as a home
	Spliced int // connections that this node is relaying

	CallBacks     uint64 // connections that this leaf has opened at a caller's request
	CallsRejected uint64 // requests for such a connection that were forged, stale or over a limit
	Refused       uint64 // leaves and watching members that this node has rejected
	Moves         uint64 // changes of this node's local or public (NAT) address
}

// Strangers counts traffic that failed authentication and never reached memberlist. Rate-limited log lines
// report the sender and a suggested fix.
type Strangers struct {
	PlainPackets   uint64 // unencrypted, although this node has a key
	SealedPackets  uint64 // encrypted, although this node has no key
	ForeignPackets uint64 // encrypted with a key that this node does not have

	PlainStreams   uint64 // only one of the two nodes encrypts
	ForeignStreams uint64 // the peer has a different key or no valid certificate
	RevokedStreams uint64 // the peer is revoked; not included in ForeignStreams
	MuteStreams    uint64 // closed or timed out during the handshake
	SurplusStreams uint64 // closed because too many handshakes were in progress

	Pending int // handshakes in progress
}

// ServiceStats counts the services that do not fit in the gossip metadata, and the queries that fetch them;
// see [Node.Advertise].
type ServiceStats struct {
	Own   int // this node's services, including those in its metadata
	Known int // fetched services of all peers
	Bytes int // approximate memory of the fetched services

	Asked         uint64 // queries sent
	Learned       uint64 // responses applied
	LearnedBytes  uint64 // bytes in the applied responses
	Lost          uint64 // queries without a response, which are retried
	Rejected      uint64 // invalid responses; the queries are retried
	Unasked       uint64 // late, duplicate or unsolicited responses
	Served        uint64 // responses sent
	ServedBytes   uint64 // bytes in the sent responses
	Elsewhere     uint64 // services offered at a host that Config.Endpoints and EndpointDomains do not allow
	Unsent        uint64 // responses that could not be sent
	Busy          uint64 // queries dropped by a limit, or because they were forged or replayed
	FromStrangers uint64 // queries from a non-member, or for another instance
}

// Rejected counts rejected alive messages by reason. A message counts each time it arrives.
type Rejected struct {
	Metadata    uint64 // unreadable: from a different version or program, or corrupt
	Name        uint64 // the names in memberlist and in the metadata differ
	Address     uint64 // not the address of a single host, or at odds with the signed record
	Protocol    uint64 // incompatible memberlist protocol versions, or a node that is too old
	Members     uint64 // MaxMembers or the limit on leaves is reached, or the name has too many new instances
	Departed    uint64 // the instance has already left
	Unsigned    uint64 // unsigned although this node has a certificate, or the reverse
	Proof       uint64 // the certificate or signature is invalid, or belongs to another node
	Stale       uint64 // a newer instance of the node is known
	Certificate uint64 // the node's large certificate had not arrived yet; normal during joins
}

// counters holds a node's cumulative statistics. Its methods may be called under any other lock.
type counters struct {
	statsMu sync.Mutex
	stats   Stats // guarded by statsMu; callers only take a field's address, as in count(&n.stats.Malformed)
}

func (c *counters) count(counter *uint64) {
	c.statsMu.Lock()
	defer c.statsMu.Unlock()
	*counter++
}

func (c *counters) counted(counter *uint64, err error) error {
	c.count(counter)
	return err
}

func (c *counters) counts() Stats {
	c.statsMu.Lock()
	defer c.statsMu.Unlock()
	return c.stats
}

// Stats returns the node's current statistics. It can be called after Close.
func (n *Node) Stats() Stats {
	s := n.counts()
	s.HealthScore = n.ml.GetHealthScore()
	s.LogDropped = n.logQueue.Dropped.Load()
	s.InboundQueued = n.port.queued()
	s.Strangers.Pending = n.transport.Handshakes.Used()
	s.Refusal = n.verifier.refusal()
	n.dialer.addCounts(&s)
	n.addCounts(&s)
	s.Shared = SharedStats(n.sharing.Stats())
	s.Missing = len(n.Missing())
	for _, seed := range n.Seeds() {
		if seed.Dead {
			s.DeadSeeds++
		}
	}
	n.roster.RLock()
	defer n.roster.RUnlock()
	s.MetadataBytes = len(n.roster.SelfLocked().Raw)
	s.Observers = n.table.Observers
	s.Leaves.Alive = n.table.Leaves
	s.Leaves.Homes = len(n.conns.OwnLocked())
	s.Leaves.Guests = len(n.conns.Leaves)
	s.Leaves.Spliced, _ = n.dialer.RelayLoad()
	s.Leaves.Moves = uint64(n.dialer.Moves())
	s.Services.Own = n.publisher.ServiceCountLocked()
	s.Services.Known = n.table.Fetched
	s.Services.Bytes = n.table.Weight
	s.Alive = n.table.CountListed(roster.Alive)
	s.Left = n.table.CountListed(roster.Left)
	s.Failed = n.table.CountListed(roster.Failed)
	return s
}

// addCounts fills in the counters that the parts in other packages keep.
func (n *Node) addCounts(s *Stats) {
	rejected, c := &n.roster.Rejected, &n.catalog.Counts
	s.Rejected.Departed = rejected.Departed.Load()
	s.Rejected.Stale = rejected.Stale.Load()
	s.Rejected.Members = rejected.Full.Load()
	s.Rejected.Address += rejected.Contradictory.Load()
	s.Rejected.Unsigned += rejected.Unsigned.Load()
	s.Asked = n.liveness.Asked.Load()
	s.Malformed += n.home.Malformed.Load() + c.Malformed.Load()
	s.Leaves.Refused = n.home.Refused.Load()
	s.Services = ServiceStats{
		Asked: c.Asked.Load(), Learned: c.Learned.Load(), LearnedBytes: c.LearnedBytes.Load(), Lost: c.Lost.Load(),
		Rejected: c.Rejected.Load(), Unasked: c.Unasked.Load(), Served: c.Served.Load(), ServedBytes: c.ServedBytes.Load(),
		Unsent: c.Unsent.Load(), Busy: c.Busy.Load(), FromStrangers: c.FromStrangers.Load(), Elsewhere: n.roster.Elsewhere.Load(),
	}
}

// ForeignPackets returns [Strangers.ForeignPackets]. A rising count may mean that this node missed a key
// rotation.
func (a nodeAPI) ForeignPackets() uint64 { return a.counts().Strangers.ForeignPackets }

// GossipAges returns a histogram of gossip propagation delay: the age of each update to a member's record when
// it arrived. Only signed records carry a timestamp, which comes from the member's clock.
func (a nodeAPI) GossipAges() meter.Reading { return a.roster.Ages.Read() }

// Usage returns the limits at which the node rejects or drops work, with their current usage.
func (a nodeAPI) Usage() []meter.Limit {
	n := a.Node
	n.roster.RLock()
	members := n.table.Used()
	services := n.publisher.FurtherServicesLocked().Len()
	fetched := n.table.Weight
	leaves := len(n.conns.Leaves)
	allLeaves := n.table.Leaves
	spliced, maxSpliced := n.dialer.RelayLoad()
	n.roster.RUnlock()
	return []meter.Limit{
		meter.Count("members", members, n.settings.MaxMembers, "Config.Cluster.MaxMembers"),
		meter.Count("leaves", leaves, max(n.settings.MaxLeaves, 1), "Config.Cluster.MaxLeaves"),
		meter.Count("cluster_leaves", allLeaves, roster.MaxLeaves, ""),
		meter.Count("leaf_splices", spliced, maxSpliced, ""),
		meter.Count("services", services, wirefmt.MaxServices, ""),
		meter.Bytes("fetched_service_bytes", fetched, roster.MaxWeight, ""),
		meter.Bytes("state_bytes", n.sharing.Largest(), MaxState, ""),
		meter.Count("gossip_inbound_queue", n.port.queued(), inboxMessages, ""),
		meter.Count("gossip_handshakes", n.transport.Handshakes.Used(), mlnet.MaxHandshakes, ""),
	}
}
