package doctor

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

// convergeTime is how long member lists may differ after a node has joined.
const convergeTime = 15 * time.Second

func (n *node) lists(other *node) bool {
	return slices.Contains(n.Membership.Alive, other.Name) ||
		slices.ContainsFunc(other.inbound, func(l link) bool { return l.from == n && l.Failed.IsZero() })
}

// omits reports whether n's report proves that n does not list other as alive. A truncated list proves nothing
// outside its range of names.
func (n *node) omits(other *node) bool {
	alive := n.Membership.Alive
	if len(alive) == 0 {
		return false
	}
	if n.Membership.Truncated {
		from, to := alive[0], alive[len(alive)-1]
		covered := from < other.Name && other.Name < to
		if to < from { // the range wraps around
			covered = from < other.Name || other.Name < to
		}
		if !covered {
			return false
		}
	}
	return !slices.Contains(alive, other.Name)
}

// areSplit reports whether two reporting members do not list each other, and no other check explains why.
func (e *evidence) areSplit(a, b *node) bool {
	if split := a.omits(b) && !b.lists(a) || b.omits(a) && !a.lists(b); !split {
		return false
	}
	isBlocked := func(l link) bool { return (l.from == a || l.from == b) && (l.Gossip.Closed() || l.handshakeFailed()) }
	if slices.ContainsFunc(a.inbound, isBlocked) || slices.ContainsFunc(b.inbound, isBlocked) {
		return false
	}
	// Ignore reports that predate the later node's join, which the live page may still hold. If the nodes share a peer,
	// also allow time for gossip between them.
	joined := slices.MaxFunc([]time.Time{a.Since, b.Since}, time.Time.Compare)
	if slices.ContainsFunc(a.Membership.Alive, func(peer string) bool { return slices.Contains(b.Membership.Alive, peer) }) ||
		len(a.Membership.Alive) == 0 || len(b.Membership.Alive) == 0 {
		joined = joined.Add(convergeTime)
	}
	return !e.local(a, a.Begun).Before(joined) && !e.local(b, b.Begun).Before(joined)
}

func splitClusters(e *evidence) (found []Finding) {
	var members []*node
	for n := range e.reporters {
		if !n.Leaf && !n.reportsLeaf() && !e.explained[n.Name] {
			members = append(members, n)
		}
	}
	// Each finding is about the smallest remaining group, so a two-way split produces one finding.
	slices.SortStableFunc(members, func(a, b *node) int { return cmp.Compare(len(a.Membership.Alive), len(b.Membership.Alive)) })
	for len(members) > 0 {
		n := members[0]
		others := slices.DeleteFunc(slices.Clone(members[1:]), func(m *node) bool { return !e.areSplit(n, m) })
		if len(others) == 0 {
			members = members[1:]
			continue
		}
		group := e.sideOf(n, others[0])
		members = slices.DeleteFunc(members, func(m *node) bool { return group[m.Name] })
		f := Finding{Result: Fail, Nodes: slices.Sorted(maps.Keys(group)), Peers: namesOf(others)}
		f.Title = "The cluster is split: " + subject(f.Nodes, "is", "are") + " disconnected from " + names(f.Peers)
		f.Why = "These nodes are all running, but the two sides do not list each other as alive, so messages between them fail."
		f.Do = "Connect the two sides. If the command fails, its error explains why. On " + name(n.Name) + ":"
		f.Command = command("parley join --agent %s %s", n.Name, others[0].Addr)
		found = append(found, f)
	}
	return found
}

// sideOf returns n and the members that it lists, directly or indirectly, except those that are connected to other.
func (e *evidence) sideOf(n, other *node) map[string]bool {
	side := map[string]bool{n.Name: true}
	for queue := []*node{n}; len(queue) > 0; queue = queue[1:] {
		for _, listed := range queue[0].Membership.Alive {
			if m := e.byName[listed]; m != nil && m.Report != nil && !side[listed] && m != other && !m.lists(other) && !other.lists(m) {
				side[listed], queue = true, append(queue, m)
			}
		}
	}
	return side
}

// absence describes the members that reporting nodes expect and cannot reach.
type absence struct {
	members    []status.Missing // sorted by name
	expectedBy []string
	since      time.Time
}

// absent returns the members that some node reports missing and that the examining node does not list at all. Other
// checks cover members that it lists as alive or failed, and one that has left is not missing.
func (e *evidence) absent() (a absence) {
	members := make(map[string]status.Missing)
	for n := range e.reporters {
		// A leaf's view may be stale after sleep, and its homes report the same missing members.
		if n.reportsLeaf() || e.explained[n.Name] {
			continue
		}
		for _, m := range n.Membership.Missing {
			isExplained := e.explained[m.Name] || e.explained[m.Addr] || e.explained[hostOf(m.Addr)]
			if e.byName[m.Name] != nil || e.forgotten[m.Name] || isExplained {
				continue
			}
			if members[m.Name].Error == "" {
				members[m.Name] = m
			}
			a.expectedBy, a.since = append(a.expectedBy, n.Name), earlier(a.since, e.local(n, m.Since))
		}
	}
	a.members = slices.SortedFunc(maps.Values(members), func(a, b status.Missing) int { return cmp.Compare(a.Name, b.Name) })
	return a
}

func (e *evidence) isAlone() bool {
	return !slices.ContainsFunc(e.nodes, func(n *node) bool { return n.alive() && !n.self })
}

func missingMembers(e *evidence) []Finding {
	a := e.absent()
	hasFailedPeer := slices.ContainsFunc(e.nodes, func(n *node) bool { return n.down() && !n.Leaf })
	if len(a.members) == 0 || e.isAlone() && hasFailedPeer { // failedNodes reports this case
		return nil
	}
	var missing, addrs []string
	for _, m := range a.members {
		missing, addrs = append(missing, m.Name), append(addrs, m.Addr)
		e.explained[m.Name], e.missingAt[m.Addr] = true, true
		if portOf(m.Addr) == strconv.Itoa(cluster.DefaultPort) { // a seed address may omit the default port
			e.missingAt[hostOf(m.Addr)] = true
		}
	}
	f := Finding{
		Result: Fail, Nodes: missing, Peers: a.expectedBy, Since: a.since,
		Title: subject(missing, "is", "are") + " missing from the cluster",
		Why: subject(a.expectedBy, "expects", "expect") + " " + names(missing) + " at " + names(addrs) + ". " +
			"A missing node is stopped, or is running as part of a separate cluster.",
		Do: "Start the node or repair the network, and the cluster reconnects automatically. " + adviceForNewAddress +
			" If a node is permanently gone, run this on " + names(a.expectedBy) + ":",
		Command: command("parley members --forget --name %s", missing[0]),
	}
	if i := slices.IndexFunc(a.members, func(m status.Missing) bool { return m.Error != "" }); i >= 0 {
		f.Why += " The last attempt to reach " + name(a.members[i].Name) + " failed: " + text(a.members[i].Error) + "."
	}
	if e.isAlone() {
		f.Title, f.Nodes, f.Peers = name(e.self)+" cannot reach any of its known peers", f.Peers, f.Nodes
	}
	return []Finding{f}
}
