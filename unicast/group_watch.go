package unicast

import (
	"context"
	"errors"
	"iter"
	"maps"
	"net"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// Group returns the present members of a group, given as "cache", "@cache" or "@role=web".
// It does not wait; see [Group.Err]. Until the cluster changes, further calls return the same value and
// allocate nothing.
func (m *Messenger) Group(group string) Group { return m.groups.snapshot(group) }

// Watch yields the present [Group], and another one whenever a member comes, goes or restarts. A slow reader skips
// some, but always gets the latest. An empty group is yielded like any other.
//
// With cluster.Config.FetchOnDemand each Group first waits as cluster.Node.FetchServices does. Another one
// follows when a node that was overdue has answered or gone.
//
// The sequence ends with ctx, or when the node stops. For an invalid name it has one Group, whose Err says so.
func (m *Messenger) Watch(ctx context.Context, group string) iter.Seq[Group] {
	g := &m.groups
	group = withAt(group)
	return func(yield func(Group) bool) {
		if g.dir == nil || codec.ValidGroup(group) != nil {
			// The Group has an error that no change can end.
			yield(g.snapshot(group))
			return
		}
		var last Group
		for first := true; ; first = false {
			changed := g.dir.GroupsChanged()
			present, err := await.Fetched(ctx, g.dir, group, func() (Group, error) {
				s := g.snapshot(group)
				return s, s.err
			})
			if ctx.Err() != nil || m.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			// Most changes of the cluster concern other groups.
			if (first || !present.isLike(last)) && !yield(present) {
				return
			}
			last = present
			select {
			case <-changed:
			case <-ctx.Done():
			case <-m.ctx.Done():
			}
		}
	}
}

// withAt returns a group's name with its '@'.
func withAt(group string) string { return "@" + strings.TrimPrefix(group, "@") }

// snapshot returns the present Group.
func (g *groups) snapshot(group string) Group {
	if !g.cache.enabled {
		return g.takeSnapshot(group)
	}
	changed := g.dir.GroupsChanged() // before the list, or a change in between would be missed
	s, found := g.cache.get(changed, group)
	if !found {
		s = g.takeSnapshot(group)
		if s.err == nil { // a fetch becomes overdue without a change, and there is no end of empty groups
			g.cache.put(changed, s)
		}
	}
	return s
}

func (g *groups) takeSnapshot(group string) Group {
	group = withAt(group)
	// Before the list, or a node that answers in between would be in neither.
	overdue := make(map[string]error)
	maps.Copy(overdue, await.Overdue(g.dir, group))
	members, err := g.list(group, nil)
	// And after it, for a node that the list has just gone on without.
	maps.Copy(overdue, await.Overdue(g.dir, group))
	return newGroup(group, members, overdue, err)
}

// groupCache has the Groups that were taken since the last change of the cluster.
type groupCache struct {
	enabled bool // the Directory's GroupsChanged also covers its Lookup

	mu      sync.RWMutex
	changed <-chan struct{}  // the Directory returns another channel after each change
	groups  map[string]Group // by name without '@'
}

func (c *groupCache) get(changed <-chan struct{}, group string) (Group, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	s, found := c.groups[strings.TrimPrefix(group, "@")]
	return s, found && c.changed == changed
}

func (c *groupCache) put(changed <-chan struct{}, s Group) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.changed != changed {
		c.changed, c.groups = changed, make(map[string]Group)
	}
	c.groups[s.name[1:]] = s
}
