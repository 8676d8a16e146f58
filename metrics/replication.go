package metrics

import (
	"strings"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

var serverStates = []replication.State{replication.Current, replication.Lagging, replication.Joining, replication.Stopped, replication.Missing}

// addOutboxAt exports the node's list of outbox servers, so that an alert can detect nodes that disagree.
func (c *collector) addOutboxAt(node *parley.Node) {
	info := c.gauge("parley_shared_outbox_info", "Always 1; the label has the sorted names in this node's --outbox-at.", "servers")
	c.add(func(ch sink) {
		if servers := friend.Of(node).Status().OutboxAt(); servers != "" {
			info(ch, 1, strings.ToValidUTF8(servers, "?"))
		}
	})
}

func (c *collector) addReplication(node *parley.Node) {
	hasLeader := c.gauge("parley_replication_has_leader", "1 if this server knows a leader of the replicated outbox.")
	isLeader := c.gauge("parley_replication_is_leader", "1 if this server is the leader of the replicated outbox.")
	term := c.gauge("parley_replication_term", "Raft's election term, which grows with every change of leader.")
	tolerance := c.gauge("parley_replication_failure_tolerance", "Further servers that can fail without stopping the replicated outbox.")
	problem := c.gauge("parley_replication_problem", "1 if this server of the replicated outbox needs an operator.")
	syncTime := c.gauge("parley_replication_sync_seconds", "Recent average duration of a sync of this server's log of the replicated outbox; 0 if it has no log.")
	servers := c.gauge("parley_replication_servers", "Servers of the replicated outbox, by the state in which this server sees them.", "state")
	c.add(func(ch sink) {
		s := friend.Of(node).Status().Replication()
		if s == nil {
			return
		}
		hasLeader(ch, oneIf(s.Leader != ""))
		isLeader(ch, oneIf(s.Leader == node.Name()))
		term(ch, float64(s.Term))
		tolerance(ch, float64(s.FailureTolerance))
		problem(ch, oneIf(s.Server(node.Name()).Problem != ""))
		syncTime(ch, s.Server(node.Name()).SyncTime.Seconds())
		counts := make(map[replication.State]float64)
		for _, server := range s.Servers {
			counts[server.State]++
		}
		for _, state := range serverStates {
			servers(ch, counts[state], string(state))
		}
	})
}
