package replica

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Every change leads to another of the enumerated groups. The rules for single changes therefore also hold for every
// sequence of changes, with any failures in between.
func TestMembershipChangesInAllSmallGroups(t *testing.T) {
	all := []condition{isHealthy, isDown, isBehind, hasNewDisk, disagrees, isOutdated}
	for _, c := range []struct {
		list, followers string
		conditions      []condition
	}{
		{"a,b,c", "b,c,d", all},
		{"b,c,d", "b,c,d", testwait.Size(all[:4], all)},
		{"a,b,c", "b,c,d,e", testwait.Size(all[:2], all)},
		{"a,b,c,d,e", "b,c,d,e", testwait.Size(all[:2], all)},
		{"a,b,c,d,e", "b,c,d,e,f", testwait.Size(all[:1], all[:3])},
	} {
		forEachGroup(replication.Servers(c.list), replication.Servers(c.followers), c.conditions, func(g group) {
			change := g.view().nextChange()
			if change == nil {
				if err := checkSettled(g); err != nil {
					t.Fatalf("with %v, got no change, but %v", g, err)
				}
			} else if err := checkChange(g, *change); err != nil {
				t.Fatalf("with %v, got %v of %s, but %v", g, change.command, change.id, err)
			}
		})
	}
}

// checkChange returns the safety rule that a change breaks, if any.
func checkChange(g group, c change) error {
	node, disk := g.find(c.id)
	n := g.nodes[node]
	var next group
	var err error
	switch c.command {
	case raft.AddNonvoter:
		next = g.with(node, disk, nonvoting)
		if n.roles[disk] != noRole || !n.canJoin() || g.isObsolete(n, disk) {
			err = errors.New("only the running disk of a wanted node may be added")
		}
	case raft.AddVoter:
		next, err = g.with(node, disk, voting), checkPromotion(g, node, disk)
	case raft.RemoveServer:
		next, err = g.with(node, disk, noRole), checkRemoval(g, node, disk)
	default:
		return errors.New("that command is unknown")
	}
	switch {
	case err != nil:
		return err
	case g.hasHealthyMajority() && !next.hasHealthyMajority():
		return errors.New("it loses the healthy majority")
	case remainingWork(next) >= remainingWork(g):
		return errors.New("it makes no progress, so the changes may never end")
	}
	return nil
}

func checkPromotion(g group, node, disk int) error {
	n := g.nodes[node]
	if n.roles[disk] != nonvoting || !n.keepsUp(disk) || g.isObsolete(n, disk) {
		return errors.New("only a wanted nonvoter that has caught up may be promoted")
	}
	if voters, _ := g.count(voting); voters < len(g.target()) {
		return nil
	}
	for i, other := range g.nodes {
		for d, r := range other.roles {
			if r == voting && !other.keepsUp(d) && checkRemoval(g, i, d) == nil {
				return fmt.Errorf("it raises the quorum, although the dead voter %s could be removed first", other.id(d))
			}
		}
	}
	return nil
}

func checkRemoval(g group, node, disk int) error {
	n, next := g.nodes[node], g.with(node, disk, noRole)
	remaining, _ := next.count(voting)
	_, ready := next.count(nonvoting)
	switch {
	case n.roles[disk] == noRole || !g.isObsolete(n, disk):
		return errors.New("only an obsolete member may be removed")
	case node == 0:
		return errors.New("the leader must hand over instead")
	case n.roles[disk] == nonvoting:
		return nil
	case !next.hasHealthyMajority():
		return errors.New("the remaining voters have no healthy majority")
	case remaining >= len(g.target()):
		return nil
	case n.keepsUp(disk):
		return errors.New("a healthy voter must stay until its replacement votes")
	case remaining < len(g.target())-1 || ready == 0:
		return errors.New("no replacement is ready to restore the number of voters")
	}
	return nil
}

// remainingWork must decrease with every change. It is never negative, so the changes terminate.
func remainingWork(g group) (steps int) {
	for _, n := range g.nodes {
		for disk, r := range n.roles {
			switch isObsolete := g.isObsolete(n, disk); {
			case isObsolete && r != noRole, !isObsolete && disk == n.runningDisk() && r == nonvoting:
				steps++
			case !isObsolete && disk == n.runningDisk() && r == noRole:
				steps += 2
			}
		}
	}
	if !g.isUnanimous() && slices.Equal(g.target(), g.list) && !g.isComplete() {
		steps += 100 // the target of a growing group changes once it has three members
	}
	return steps
}

// isComplete reports whether the members are exactly the listed nodes.
func (g group) isComplete() bool {
	return !slices.ContainsFunc(g.nodes, func(n modelNode) bool { return n.isMember() != slices.Contains(g.list, n.name) })
}

// checkSettled returns a change that the leader has yet to make, if any.
func checkSettled(g group) error {
	for node, n := range g.nodes {
		for disk, r := range n.roles {
			switch isWanted := !g.isObsolete(n, disk); {
			case r == noRole && isWanted && n.canJoin():
				return fmt.Errorf("%s can be added", n.id(disk))
			case r == nonvoting && isWanted && n.keepsUp(disk):
				return fmt.Errorf("%s can be promoted", n.id(disk))
			case checkRemoval(g, node, disk) == nil:
				return fmt.Errorf("%s can be removed", n.id(disk))
			}
		}
	}
	return nil
}

func TestLeaderServesWithTwoVotersOnceTheGroupHasFormed(t *testing.T) {
	forEachGroup([]string{"a", "b", "c"}, []string{"b", "c"}, []condition{isHealthy, isDown}, func(g group) {
		voters, _ := g.count(voting)
		v := g.view()
		for _, c := range []struct {
			term   uint64
			uptime time.Duration
			waits  bool // whether the leader waits for the other running servers
		}{{1, 0, true}, {1, 10*time.Second - 1, true}, {1, 10 * time.Second, false}, {2, 0, false}} {
			v.self.Term = c.term
			want := voters >= 2 && (!c.waits || voters >= len(v.reports))
			if got := v.mayServe(c.uptime); got != want {
				t.Errorf("with %v, in term %d after %v: got %v, want %v", g, c.term, c.uptime, got, want)
			}
		}
	})
}

func TestSuccessorIsAListedVoterThatKeepsUp(t *testing.T) {
	conditions := []condition{isHealthy, isDown, isBehind, hasNewDisk}
	forEachGroup([]string{"a", "b", "d"}, []string{"b", "c"}, conditions, func(g group) {
		var want raft.ServerID
		if b := g.nodes[1]; b.roles[b.runningDisk()] == voting && b.keepsUp(b.runningDisk()) {
			want = b.id(b.runningDisk())
		}
		if got := g.view().successor(time.Second); got != want {
			t.Errorf("with %v, got %q, want %q", g, got, want)
		}
	})
}

func TestServerRetiresOnlyWhenTheVotersAreExactlyItsList(t *testing.T) {
	forEachGroup([]string{"a", "b", "c"}, []string{"b", "c", "d"}, []condition{isHealthy}, func(g group) {
		voters, _ := g.count(voting)
		v := g.view()
		for _, v.self.IsServing = range []bool{true, false} {
			if got, want := v.isReplaced(), v.self.IsServing && g.isComplete() && voters == 3; got != want {
				t.Errorf("with %v, serving %v: got %v, want %v", g, v.self.IsServing, got, want)
			}
		}
	})
}
