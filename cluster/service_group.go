package cluster

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/text/suggest"
	"github.com/parley-mesh/parley/internal/wiring"
)

var (
	// ErrEmptyGroup means that no live node is a member of the group.
	ErrEmptyGroup = errors.New("the group has no members")

	// ErrMayNotEnter means that this node's policy reserves the group for other nodes.
	ErrMayNotEnter = errors.New(wiretext.GroupReserved + `; add an "enter" line for this node`)
)

// GroupService is the prefix of the service that represents group membership: each node in a group advertises
// GroupService followed by the group's name. The endpoint is the node's gossip port and is never dialed.
const GroupService = "group/"

// Enter adds this node to a group, specified as "workers" or "@workers". Other nodes see the change within
// about a second. Entering a group twice has no effect.
//
// A tag group such as "@role=web" cannot be entered, because its members are the nodes with that tag.
//
// Errors: [*codec.NameError], [ErrMayNotEnter], and those of [Node.Advertise].
func (n *Node) Enter(group string) error {
	name, invalid := groupName(group)
	allowed := nodeAPI{n}.MayEnter(n.name, name)
	return n.publisher.Update(fmt.Sprintf("enter %q", group), func() error {
		switch {
		case invalid != nil:
			return invalid
		case n.settings.Observer:
			return errors.New("an observer cannot be a member of a group")
		case !allowed:
			return ErrMayNotEnter
		}
		return n.publisher.OfferLocked(GroupService+name, fmt.Sprint(":", n.transport.Advertise.Port()))
	})
}

// Exit removes this node from a group, if it is a member. The node's Messenger then rejects messages for the
// group, and their senders fail over to other members.
//
// Errors: [*codec.NameError], [ErrClosed].
func (n *Node) Exit(group string) error {
	return n.publisher.Update(fmt.Sprintf("exit %q", group), func() error {
		name, err := groupName(group)
		if err != nil {
			return err
		}
		return n.publisher.RetractLocked(GroupService + name)
	})
}

func groupName(group string) (string, error) {
	name := strings.TrimPrefix(group, "@")
	if strings.Contains(name, "=") {
		return "", errors.New("a tag group consists of the nodes with that tag; change the node's tags instead")
	}
	return name, valid.Group("@" + name)
}

// InGroup reports whether this node has entered the group or, for a tag group, has the tag.
func (n *Node) InGroup(group string) bool {
	r := n.roster.Self()
	if service := groupService(group); service != "" {
		return r.Advertised(service) != "" // every job asks this, and the node's own host needs no check
	}
	return claimsGroup(r, group)
}

// mayEnter reports whether the policy allows r in group. It may verify a certificate, so call it without the roster's
// lock.
func (n *Node) mayEnter(r *roster.Record, group string) bool {
	return n.permits(r, func(p *identity.Peer) bool { return n.identity.MayEnter(p, group) })
}

// claimsGroup reports whether r claims membership of group, regardless of the policy.
func claimsGroup(r *roster.Record, group string) bool {
	if key, value, isTag := strings.Cut(strings.TrimPrefix(group, "@"), "="); isTag {
		has, ok := r.Tags[key]
		return ok && has == value
	}
	return r.Offer(groupService(group)) != ""
}

// groupService returns the service that a group's members advertise, or "" for a tag group.
func groupService(group string) string {
	if strings.Contains(group, "=") {
		return ""
	}
	return GroupService + strings.TrimPrefix(group, "@")
}

// A groupList is the part of the member list that concerns one group, so that a call to the group need not visit every
// node. It is immutable, and holds until the table or the trustState changes.
type groupList struct {
	version uint64
	trust   trustState

	records    []*roster.Record // the nodes that claim membership or whose claim is not known yet, alive or not
	needsFetch bool             // the claim of a live node depends on services that have not been fetched
	names      []string         // sorted; the live nodes that claim membership and are allowed by the policy
	excluded   string           // a live node that claims membership and is not allowed, if there is one
	similar    func() []string  // suggestions for an empty group, computed once
}

// keptGroups is the minimum number of recently used groups whose groupList a node keeps.
const keptGroups = 1024

// listGroup may verify certificates, so call it without the roster's lock.
func (n *Node) listGroup(group string) *groupList {
	version, trust := n.roster.Version(), trustStateOf(n.identity)
	if g, ok := n.groups.Get(group, keptGroups); ok && g.version == version && g.trust == trust {
		return g
	}
	g, service := &groupList{version: version, trust: trust}, groupService(group)
	for _, r := range n.roster.Listed() {
		claims, isUnfetched := claimsGroup(r, group), service != "" && r.NeedsFetch(service)
		if claims || isUnfetched {
			g.records = append(g.records, r)
		}
		g.needsFetch = g.needsFetch || isUnfetched && r.Alive()
		switch {
		case !claims || !r.Alive():
		case n.mayEnter(r, group):
			g.names = append(g.names, r.Name)
		default:
			g.excluded = r.Name
		}
	}
	slices.Sort(g.names)
	g.similar = sync.OnceValue(func() []string { return n.similarTargets(group) })
	n.groups.Put(group, g, keptGroups)
	return g
}

// GroupMembers returns the sorted names of the live members of a group, such as "@workers" or "@role=web". The
// result may include this node. It omits nodes that this node's policy does not allow in the group.
//
// Errors:
//   - A [*LookupError] that wraps [ErrEmptyGroup] and lists groups with similar names.
//   - [ErrNotFetched], returned together with the members known so far, as may happen just after a join. Once
//     the fetch is overdue (see [Node.Overdue]), the known members are returned without this error, if there are
//     any. A node that cannot ask the cluster always returns this error, because the group may have other
//     members. NoHome is set once the node no longer expects an answer soon.
//   - [*codec.NameError], [ErrClosed].
func (n *Node) GroupMembers(group string) ([]string, error) {
	group = "@" + strings.TrimPrefix(group, "@")
	if err := valid.Group(group); err != nil {
		return nil, err
	}
	gap := n.lookups.gap(group, "")
	due, missing := n.demandAll(group, "")
	list := n.listGroup(group)
	names := slices.Clone(list.names)
	switch {
	case n.ended.Load():
		return nil, n.closedError("lookup " + group)
	case gap != nil && (!gap.NoHome || !time.Now().Before(due)):
		// This node may not know all of the group's nodes. If the cause is that it has no home, report that only after
		// pending service fetches are overdue, because it may still reach nodes on its local network.
		return names, gap
	case missing != nil && (len(names) == 0 || time.Now().Before(due) && !n.keepsUpWithServices()):
		// A pending fetch may still find more group members.
		return names, missing
	case len(names) == 0 && list.excluded == "":
		return nil, n.emptyGroupError(group)
	case len(names) == 0:
		return nil, &LookupError{Node: group, Err: fmt.Errorf("%w: %w", ErrEmptyGroup, wiring.ExcludedMemberError{Node: list.excluded})}
	}
	return names, nil
}

func (n *Node) emptyGroupError(group string) error {
	e := &LookupError{Node: group, Similar: slices.Clone(n.listGroup(group).similar()), Err: ErrEmptyGroup}
	n.roster.RLock()
	defer n.roster.RUnlock()
	e.Refusal = n.lookups.refusalIfAloneLocked()
	return e
}

func (n *Node) similarTargets(group string) []string {
	targets := slices.Collect(maps.Keys(n.Groups()))
	var exact []string // exact matches, such as "@role=web" or the node "web" for "@web"
	for _, r := range n.roster.Live() {
		if r.Name == group[1:] {
			exact = append(exact, r.Name)
		}
		for key, value := range r.Tags {
			if tag := "@" + key + "=" + value; value == group[1:] {
				exact = append(exact, tag)
			} else {
				targets = append(targets, tag)
			}
		}
	}
	slices.Sort(exact)
	slices.Sort(targets)
	near := append(slices.Compact(exact), suggest.Words(group, slices.Compact(targets))...)
	return near[:min(len(near), 3)]
}

// Groups returns the result of [Node.GroupMembers] for every group that a live node has entered, keyed by
// "@NAME".
func (n *Node) Groups() map[string][]string {
	groups := make(map[string][]string)
	for _, r := range n.roster.Sorted() {
		for _, group := range n.enteredGroups(r) {
			groups[group] = append(groups[group], r.Name)
		}
	}
	return groups
}

func (a nodeAPI) OwnGroups() []string { return a.enteredGroups(a.roster.Self()) }

// enteredGroups returns the groups, as "@NAME", that r has entered and that the policy allows. A node that is not
// alive is in no group.
func (n *Node) enteredGroups(r *roster.Record) (groups []string) {
	for service := range r.ServiceNames {
		name, ok := strings.CutPrefix(service, GroupService)
		if ok && r.Alive() && codec.ValidName(name) == nil && n.mayEnter(r, name) {
			groups = append(groups, "@"+name)
		}
	}
	return groups
}

// MayEnter reports whether this node's policy allows node to be a member of group.
func (a nodeAPI) MayEnter(node, group string) bool {
	r := a.roster.Find(node)
	return r != nil && a.mayEnter(r, group)
}

// GroupsChanged returns a channel that is closed the next time a member or the policy changes, or when the
// node stops. To avoid missing a change, call it before [Node.GroupMembers].
func (a nodeAPI) GroupsChanged() <-chan struct{} { return a.roster.NextChange() }

// Expected returns the members, other than this node, that a message to group should reach. An empty group
// means the whole cluster. The result includes live members, failed members, and members that left within
// leftWithin and may be restarting.
//
// The value is nil for a live member, and the error from [Node.Lookup] otherwise. The result also includes nodes whose
// services have not been fetched yet and that might be in the group. For a live node of that kind, the value matches
// [ErrNotFetched].
func (a nodeAPI) Expected(group string, leftWithin time.Duration) map[string]error {
	n := a.Node
	expected := make(map[string]error)
	var records []*roster.Record
	if group == "" {
		records = n.roster.Listed()
	} else {
		records = n.listGroup(group).records
	}
	for _, r := range records {
		unsure := group != "" && !claimsGroup(r, group)
		inGroup := group == "" || n.mayEnter(r, group)
		if inGroup && r.Key != n.key && (r.Status != roster.Left || time.Since(r.Since) <= leftWithin) {
			n.roster.RLock()
			expected[r.Name] = n.lookups.listedErrorLocked(r.Name)
			if unsure && expected[r.Name] == nil {
				expected[r.Name] = notFetchedError(r)
			}
			n.roster.RUnlock()
		}
	}
	return expected
}
