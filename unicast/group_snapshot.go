package unicast

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/unicast/internal/jobs"
)

// Group is a snapshot of a group's members as seen by one node. It is immutable, so it can be retained,
// compared with a later snapshot and used concurrently. The zero value has no members.
//
// The members are the live nodes that have a Messenger, have entered the group or have its tag, and are
// allowed by this node's policy. Nodes that see the same members agree on the owners of each key. This
// provides affinity, not mutual exclusion; see [Owner].
type Group struct {
	name    string
	members []jobs.Member // sorted by name
	overdue []string      // sorted; nodes whose membership could not be fetched in time
	ranking jobs.Ranking
	err     error
}

var errZeroGroup = errors.New("the Group is the zero value; get one from Watch or Group")

func newGroup(name string, members []jobs.Member, overdue map[string]error, err error) Group {
	slices.SortFunc(members, func(a, b jobs.Member) int { return cmp.Compare(a.Name, b.Name) })
	return Group{
		name:    name,
		members: members,
		overdue: slices.Sorted(maps.Keys(overdue)),
		ranking: jobs.NewRanking(members, overdue),
		err:     err,
	}
}

// Name returns the group's name, including the '@'.
func (g Group) Name() string { return g.name }

// Members returns the sorted names of the members. The caller owns the slice.
func (g Group) Members() []string {
	var names []string
	for _, m := range g.members {
		names = append(names, m.Name)
	}
	return names
}

// Instance returns the instance ID of a node, and reports whether the node is a member. If the ID differs from
// that in an earlier Group, the member has restarted.
func (g Group) Instance(node string) (instance uint64, isMember bool) {
	i, found := slices.BinarySearchFunc(g.members, node, func(m jobs.Member, name string) int { return cmp.Compare(m.Name, name) })
	if !found {
		return 0, false
	}
	return g.members[i].Instance, true
}

// Owner returns the member that owns key, which is the member that the [Owner] option selects. All versions of
// Parley select the same owner.
//
// Any error is an [*Error]. It wraps the error from [Group.Err], or cluster.ErrNotFetched if key would belong
// to a node whose membership in the group is not known yet.
func (g Group) Owner(key string) (string, error) {
	var owner string
	err := g.Err()
	if err == nil {
		owner, err = g.ranking.Owner(key)
	}
	if err != nil {
		return "", &Error{Op: "send", Node: g.name, Group: g.name, Err: err}
	}
	return owner, nil
}

// Owners returns the first n members in order of preference for key: its [Group.Owner], then the member that
// would own it if that one were gone, and so on. Use it to choose the replicas for a key.
//
// The result is shorter than n if the group has fewer members. It is also truncated at the position of any
// node whose membership in the group is not known yet; see cluster.Node.Overdue. It is empty whenever Owner
// would fail.
//
// For n up to 8, Owners does not allocate unless the result escapes to the heap.
func (g Group) Owners(key string, n int) []string {
	return g.appendOwners(make([]string, 0, 8), key, n) // inlined, so the slice is on the caller's stack
}

func (g *Group) appendOwners(owners []string, key string, n int) []string {
	if g.err != nil {
		return owners
	}
	return g.ranking.AppendOwners(owners, key, n)
}

// Err returns the reason why keys have no owner, or nil:
//
//   - cluster.ErrEmptyGroup, or the error from cluster.Node.Lookup if no member has a Messenger.
//   - cluster.ErrNotFetched if there may be members that are not known yet, because this node has only just
//     joined its cluster or has reached none of its seeds.
//   - *codec.NameError, cluster.ErrClosed.
func (g Group) Err() error {
	if g.name == "" {
		return errZeroGroup
	}
	return g.err
}

func (g Group) sameMembers(other Group) bool {
	return slices.Equal(g.members, other.members) && slices.Equal(g.overdue, other.overdue) && (g.Err() == nil) == (other.Err() == nil)
}
