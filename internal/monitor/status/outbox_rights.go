package status

import (
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

// This file finds the jobs that a worker's policy accepts from one server of a replicated outbox, but would reject
// after a failover. A topic that is denied to all servers is not reported, because it may be meant only for requests.

// jobTopics returns the topic patterns that a node handles for its groups, or "*" for an embedded node, which does
// not report them.
func jobTopics(handlers []Handler) (topics []string) {
	for _, h := range handlers {
		if len(h.Groups) > 0 && !h.Subscribes {
			topics = append(topics, h.Topics...)
		}
	}
	if len(topics) == 0 {
		return []string{"*"}
	}
	return topics
}

func (r *Reporter) serverDenials(handled []string) (denials []replication.Denial) {
	node := r.parts.Cluster
	servers := slices.DeleteFunc(replication.Servers(r.OutboxAt()), func(name string) bool {
		m, _ := node.Member(name)
		return m.Status != cluster.Alive // without a live record, its certificate tags are unknown
	})
	if node.Identity() == nil || len(servers) < 2 {
		return nil
	}
	policy := friend.Of(node.Identity())
	granted := map[string][]string{"outbox": policy.PolicyTopics("outbox"), "request": policy.PolicyTopics("request")}
	allows := func(server, kind, topic string) bool {
		// A server needs no rule to deliver jobs to itself, so treat it as allowed for any topic that some specific
		// rule grants.
		isOwn := server == node.Name() && slices.ContainsFunc(granted[kind], func(p string) bool { return p != "*" && pattern.Match(p, topic) })
		return isOwn || friend.Of(node).AllowsMember(server, kind, topic)
	}

	topics := slices.DeleteFunc(slices.Concat(granted["outbox"], granted["request"]), func(topic string) bool {
		return !slices.ContainsFunc(handled, func(p string) bool { return pattern.Match(p, topic) })
	})
	for _, topic := range slices.Compact(slices.Sorted(slices.Values(append(topics, handled...)))) {
		var needed []string
		for _, server := range servers {
			if allows(server, "outbox", topic) && len(needed) < 2 {
				needed = []string{"outbox"}
				if allows(server, "request", topic) {
					needed = append(needed, "request")
				}
			}
		}
		for _, server := range servers {
			if server != node.Name() && slices.ContainsFunc(needed, func(kind string) bool { return !allows(server, kind, topic) }) {
				denials = append(denials, replication.Denial{Server: server, Kinds: strings.Join(needed, ","), Topic: topic})
			}
		}
	}
	return denials
}
