// Package metrics exports a node's metrics to Prometheus.
//
// It provides four collectors:
//   - [Collector] exports the metrics of a node.
//   - [ClusterCollector] exports those of a program that embeds only package cluster.
//   - [PeerCollector] exports per-peer metrics.
//   - [SocketCollector] exports the metrics of an SP socket.
//
// Most programs need one line:
//
//	prometheus.MustRegister(metrics.Collector(node))
//
// All metric names begin with parley_. They are the same as those of "parley agent --monitor", so the
// dashboards and alert rules in deploy/ also work for a service that embeds a node. To export several nodes
// from one process, register each through [prometheus.WrapRegistererWith].
//
// # Overhead
//
// Counters are read at scrape time and add no per-message cost. Durations are measured once [Collector] has been
// called. Above 1,000 observations per second, a histogram of calls or handlers is sampled and weighted, so its count
// becomes an estimate. parley_sent_total and parley_received_total are always exact.
//
// This is the only public Parley package that depends on the Prometheus client.
package metrics

import (
	"errors"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
	"github.com/prometheus/client_golang/prometheus"
)

// Collector returns a collector for the metrics of a node. The number of series does not grow with the number
// of peers or topics. The collector continues to work after the node has stopped.
func Collector(node *parley.Node) prometheus.Collector {
	c := new(collector)
	c.addCluster(node.Cluster)
	c.addMail(node.Mail)
	c.addLimits(node.Limits)
	c.addStatus(friend.Of(node).Status())
	addStats(c, "parley_broadcast_", broadcastRows, node.Broadcast.Stats)
	addStats(c, "parley_topic_", topicRows, node.Topics.Stats)
	addStats(c, "parley_net_", netRows, node.Net.Stats)
	c.addOutboxes(friend.Of(node).Status())
	c.addBacklog(friend.Of(node).Status())
	c.addOutboxAt(node)
	c.addReplication(node)
	if node.Inbox != nil {
		addStats(c, "parley_inbox_", inboxRows, node.Inbox.Stats)
	}
	return c
}

// ClusterCollector returns a collector for the membership, gossip, certificate and limits of a [cluster.Node]. [Collector]
// includes these metrics, so register only one of the two.
func ClusterCollector(node *cluster.Node) prometheus.Collector {
	c := new(collector)
	c.addCluster(node)
	c.addLimits(friend.Of(node).Usage)
	return c
}

// PeerCollector returns a collector for the parley_peer_* metrics, which are labeled by peer. Series whose value is
// zero are omitted. Scraping it on all N nodes of a cluster produces on the order of N² series, so register it in a
// separate registry.
//
// If more than 256 peers are leaves, the collector omits the healthy leaves, and includes at most 256 that are
// unresponsive or have lost or dropped pushes. The totals of [Collector] cover all peers.
func PeerCollector(node *parley.Node) prometheus.Collector {
	c := new(collector)
	peers := newTable[unicast.PeerStats](c, "parley_peer_", peerRows, "peer").Sparse()
	rtt := c.gauge("parley_peer_rtt_seconds", "Median round-trip time of recent gossip probes.", "peer")
	c.add(func(ch sink) {
		for _, p := range limitLeaves(node.Mail.Stats().Peers, node.Cluster.IsLeaf) {
			peers.Collect(ch, p, p.Node)
		}
		for name, trip := range node.Cluster.RoundTrips() {
			rtt(ch, trip.Median.Seconds(), name)
		}
	})
	return c
}

// maxLeafPeers limits the leaves that have their own series. With more leaves, only those that are unresponsive or have
// lost pushes are exported.
const maxLeafPeers = 256

func limitLeaves(peers []unicast.PeerStats, isLeaf func(string) bool) (kept []unicast.PeerStats) {
	var troubled []unicast.PeerStats
	leaves := 0
	for _, p := range peers {
		if !isLeaf(p.Node) {
			kept = append(kept, p)
			continue
		}
		leaves++
		if !p.Unresponsive.IsZero() || p.PushesLost != (unicast.LostPushes{}) || p.PushesDropped != (unicast.DroppedPushes{}) {
			troubled = append(troubled, p)
		}
	}
	if leaves <= maxLeafPeers {
		return peers
	}
	return append(kept, troubled[:min(len(troubled), maxLeafPeers)]...)
}

// SocketCollector returns a collector for the parley_socket_* metrics of an SP socket. name becomes the value
// of the "socket" label.
func SocketCollector(name string, socket interface{ Stats() sp.Stats }) prometheus.Collector {
	c := new(collector)
	addStats(c, "parley_socket_", socketRows, socket.Stats)
	return prometheus.WrapCollectorWith(prometheus.Labels{"socket": name}, c)
}

func (c *collector) addCluster(node *cluster.Node) {
	addStats(c, "parley_", clusterRows, node.Stats)
	c.addCertificate(node)
	info := c.gauge("parley_node_info", "The node's name; always 1.", "name")
	seeds := c.gauge("parley_seeds_failing", "Seeds whose latest attempt failed.")
	away := c.gauge("parley_leaves_away", "Leaves that are asleep or offline. They also count as failed members.")
	ages := c.histogram("parley_gossip_age_seconds", "Propagation delay of changes to members' signed records, including clock skew.")
	c.add(func(ch sink) {
		info(ch, 1, node.Name())
		away(ch, float64(len(friend.Of(node).Router().Away())))
		var failing float64
		for _, s := range node.Seeds() {
			if s.Err != nil && !errors.Is(s.Err, cluster.ErrSelf) {
				failing++
			}
		}
		seeds(ch, failing)
		if node.Identity() != nil {
			ages(ch, friend.Of(node).GossipAges())
		}
	})
}

func (c *collector) addMail(mail *unicast.Messenger) {
	stats := newTable[unicast.Stats](c, "parley_", mailRows)
	endpoints := newTable[sp.Stats](c, "parley_endpoint_", socketRows, "endpoint")
	groups := newTable[unicast.GroupStats](c, "parley_group_", groupRows, "group")
	c.add(func(ch sink) {
		s := mail.Stats()
		stats.Collect(ch, s)
		endpoints.Collect(ch, s.RepListener, "rep")
		endpoints.Collect(ch, s.PullListener, "pull")
		endpoints.Collect(ch, s.PlainRepListener, "plain_rep")
		endpoints.Collect(ch, s.PlainPullListener, "plain_pull")
		for name, group := range mail.GroupStats() {
			groups.Collect(ch, group, name)
		}
	})
	sending := c.histogram("parley_send_seconds", "Duration of calls, regardless of outcome.", "kind")
	handling := c.histogram("parley_handler_seconds", "Duration of handlers.", "kind")
	for _, kind := range []codec.Kind{codec.KindPush, codec.KindSend, codec.KindRequest} {
		friend.Of(mail).Timings(kind) // the first call enables timing
		c.add(func(ch sink) {
			calls, handlers := friend.Of(mail).Timings(kind)
			handling(ch, handlers, kind.String())
			if kind != codec.KindPush {
				sending(ch, calls, kind.String())
			}
		})
	}
}

func (c *collector) addLimits(limits func() []meter.Limit) {
	most := c.gauge("parley_limit", "A limit at which the node rejects or delays work.", "limit")
	used := c.gauge("parley_limit_used", "Current usage of a limit.", "limit")
	c.add(func(ch sink) {
		for _, l := range limits() {
			most(ch, float64(l.Max), l.Name)
			used(ch, float64(l.Used), l.Name)
		}
	})
}

func (c *collector) addStatus(reporter *status.Reporter) {
	troubled := c.gauge("parley_handlers_troubled", "Handlers that are frozen, keep crashing, fail or defer all their messages, have a full queue, keep failing one job, or are starting.", "trouble")
	free := c.gauge("parley_disk_free_bytes", "Free space on the volume of the data directory.")
	size := c.gauge("parley_disk_size_bytes", "Size of the volume of the data directory.")
	faults := c.gauge("parley_store_faults", "1 while a store is disabled, its writes fail, or it has lost data to damage.", "store", "fault")
	c.add(func(ch sink) {
		for _, s := range reporter.Stores() {
			faults(ch, oneIf(s.Disabled != ""), s.Name, "disabled")
			faults(ch, oneIf(s.WriteError != ""), s.Name, "write_error")
			faults(ch, oneIf(s.HasDamage()), s.Name, "damaged")
		}
		counts := make(map[status.Trouble]float64)
		for _, h := range reporter.Handlers() {
			counts[h.Trouble]++
		}
		for _, trouble := range status.Troubles() {
			troubled(ch, counts[trouble], string(trouble))
		}
		if disk := reporter.Disk(); disk.Size > 0 {
			free(ch, float64(disk.Free))
			size(ch, float64(disk.Size))
		}
	})
}

func oneIf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}
