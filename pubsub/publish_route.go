package pubsub

import (
	"maps"
	"slices"
)

const maxRoutes = 4096 // cached topics

type route struct {
	topic             string
	version           uint64 // the value of declaredTopics.version that registered this topic with the directory
	peers, down       []*peer
	groups            []*groupRoute
	downNames, denied []string
	downGroups        []string // groups whose members are all down
	groupNames        []string // names of groups and downGroups
	ended             []string // local receivers closed by shutdown: group names, or "" for subscriptions outside groups
}

// routesChangedLocked invalidates the cached routes after the membership, a peer's subscriptions or the policy has
// changed.
func (x *publisher) routesChangedLocked() {
	if x.relied != nil {
		x.relyOnLocked(x.relied)
	}
	clear(x.routes)
	x.latest = nil
	x.updateGroupsLocked()
	x.progress.Notify()
}

// mayReceive reports whether this node's policy allows p to subscribe to topic and, if group is not empty, to join
// group.
func (x *publisher) mayReceive(p *peer, group, topic string) bool {
	if x.node.Identity() == nil || p.name == x.node.Name() {
		return true
	}
	return x.node.AllowsMember(p.name, "subscribe", topic) && (group == "" || x.node.MayEnter(p.name, group))
}

// knownRouteLocked returns the cached route for topic, or nil. It checks x.latest first, because most messages have
// the same topic as the previous one.
func (x *publisher) knownRouteLocked(topic string) *route {
	if x.latest == nil || x.latest.topic != topic {
		x.latest = x.routes[topic]
	}
	return x.latest
}

func (x *publisher) versionOfLocked(topic string) uint64 {
	if r := x.knownRouteLocked(topic); r != nil {
		return r.version
	}
	return x.declareLocked(topic)
}

func (x *publisher) routeLocked(topic string) *route {
	if r := x.knownRouteLocked(topic); r != nil {
		return r
	}
	r := x.newRouteLocked(topic)
	if r.denied != nil {
		x.log.Warn("subscribers excluded by the policy", "peers", abbreviateNames(r.denied), "kind", "subscribe", "topic", topic)
	}
	if len(x.routes) == maxRoutes {
		clear(x.routes)
	}
	x.routes[topic] = r
	return r
}

func (p *peer) hasUnknownPatterns() bool { return p.have == 0 && p.offers || p.maybeStale }

func (x *publisher) candidatesLocked(topic string) map[*peer]struct{} {
	candidates := make(map[*peer]struct{})
	for s := range x.index.Matching(topic) {
		candidates[s.peer] = struct{}{}
	}
	for p := range x.down {
		if p.hasUnknownPatterns() {
			candidates[p] = struct{}{}
		}
	}
	return candidates
}

func (x *publisher) newRouteLocked(topic string) *route {
	r := &route{topic: topic, version: x.declareLocked(topic)}
	groups := make(map[string]*groupRoute)
	for p := range x.candidatesLocked(topic) {
		if p.presence == down && p.hasUnknownPatterns() {
			// The failed peer's patterns are unknown, so count the message as missed. The topic is checked against the
			// patterns when the peer returns.
			r.down = append(r.down, p)
			r.downNames = append(r.downNames, p.name)
		}
		for s := range p.index.Matching(topic) {
			switch {
			case p.presence != alive && s.group == "":
				r.downNames = appendOnce(r.downNames, p.name)
				r.down = appendOnce(r.down, p)
			case p.presence != alive:
				// The group misses the message only if it has no live member, which is decided below.
				r.downNames = appendOnce(r.downNames, p.name)
				r.downGroups = append(r.downGroups, s.group)
			case !x.mayReceive(p, s.group, topic):
				r.denied = appendOnce(r.denied, p.name)
			case s.group == "":
				r.peers = appendOnce(r.peers, p)
			default:
				if groups[s.group] == nil {
					groups[s.group] = &groupRoute{name: s.group}
				}
				groups[s.group].add(p, s.pattern)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		r.groups = append(r.groups, groups[name])
	}
	if x.ended != nil {
		x.excludeEndedLocked(r)
	}
	slices.Sort(r.downGroups)
	r.downGroups = slices.DeleteFunc(slices.Compact(r.downGroups), func(name string) bool { return groups[name] != nil })
	r.groupNames = slices.AppendSeq(slices.Clone(r.downGroups), maps.Keys(groups))
	slices.Sort(r.downNames)
	slices.Sort(r.denied)
	return r
}

func appendOnce[T comparable](s []T, v T) []T {
	if len(s) > 0 && s[len(s)-1] == v {
		return s
	}
	return append(s, v)
}

// Patterns returns the patterns that live members subscribe to, sorted. It includes only those that this node
// has fetched, so it returns nothing before the node's first Publish. In a cluster with leaves, a node fetches
// mainly from the nodes that subscribe to its topics.
func (t *Topics) Patterns() (all []string) {
	t.pub.mu.Lock()
	for _, p := range t.pub.peers {
		for s := range p.selectors {
			if p.presence == alive {
				all = append(all, s.pattern)
			}
		}
	}
	t.pub.mu.Unlock()
	slices.Sort(all)
	return slices.Compact(all)
}
