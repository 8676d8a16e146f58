package doctor

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

// omitMembers makes the reports of node i omit some members.
func (s *site) omitMembers(i int, members ...string) {
	s.alter(i, func(r *status.Report) {
		r.Membership.Alive = slices.DeleteFunc(r.Membership.Alive, func(m string) bool { return slices.Contains(members, m) })
		r.Links = slices.DeleteFunc(r.Links, func(l status.Link) bool { return slices.Contains(members, l.Peer) })
	})
}

// splitPair starts three nodes, of which node2 and node3 do not list each other.
func splitPair(s *site) {
	s.up(3)
	s.omitMembers(2, "node3")
	s.omitMembers(3, "node2")
}

// expectsUnlisted makes a report expect a member that no other node lists.
func expectsUnlisted(r *status.Report) {
	r.Membership.Missing = []status.Missing{{Name: "node9", Addr: "127.1.0.9:7946", Error: "no answer"}}
}

func TestListsMayDifferAfterAJoin(t *testing.T) {
	simulate(t, func(s *site) {
		splitPair(s)
		s.wantHealthy("before gossip has converged")
	})
}

func TestForgottenMemberIsNotMissing(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(3)
		s.kill(3)
		time.Sleep(time.Minute)
		_, err := s.nodes[1].Cluster.Forget("node3")
		s.check(err)
		if missing := s.examine(1, Query{Gather: true}).Reports["node2"].Membership.Missing; len(missing) != 1 {
			s.Errorf("node2 misses %v", missing)
		}
		s.wantHealthy("at the node that has forgotten it")
	})
}

// reported returns evidence in which the examining leaf has a report from each member of some clusters.
func reported(clusters ...[]string) *evidence {
	e := &evidence{now: time.Now(), self: "leaf"}
	e.nodes = []*node{{Name: "leaf", Status: cluster.Alive, Leaf: true, self: true}}
	for _, members := range clusters {
		for i, member := range members {
			const most = 64
			alive := slices.Concat(members[i:], members[:i])
			n := &node{Name: member, Addr: member + ":7946", Status: cluster.Alive, Since: e.now.Add(-time.Second)}
			n.Report = &status.Report{Begun: e.now, Membership: status.Membership{Alive: alive[:min(most, len(alive))], Truncated: len(alive) > most}}
			e.nodes = append(e.nodes, n)
		}
	}
	e.index()
	return e
}

func TestSplitClusters(t *testing.T) {
	var large []string
	for i := range 200 {
		large = append(large, fmt.Sprintf("n%03d", i))
	}
	two := func(change func(a, b *node)) *evidence {
		e := reported([]string{"a"}, []string{"b"})
		change(e.byName["a"], e.byName["b"])
		return e
	}
	for name, c := range map[string]struct {
		e        *evidence
		findings int
	}{
		"one cluster":          {reported([]string{"a", "b", "c"}), 0},
		"two clusters":         {reported([]string{"a", "c"}, []string{"b", "d", "e"}), 1},
		"three clusters":       {reported([]string{"a"}, []string{"b"}, []string{"c"}), 2},
		"one large cluster":    {reported(large), 0},
		"two large clusters":   {reported(large[:100], large[100:]), 1},
		"empty lists":          {two(func(a, b *node) { a.Membership, b.Membership = status.Membership{}, status.Membership{} }), 0},
		"a report that is old": {two(func(a, _ *node) { a.Begun = a.Begun.Add(-2 * time.Second) }), 0},
	} {
		found := splitClusters(c.e)
		if len(found) != c.findings {
			t.Errorf("%s: %d findings, want %d: %v", name, len(found), c.findings, found)
		}
	}
}

func TestScaleInRaisesNoFinding(t *testing.T) {
	simulate(t, func(s *site) {
		dir := s.TempDir()
		twoSeeds := func(_ int, c *parley.Config) { c.Seeds = []string{"127.1.0.2:7946", "127.1.0.3:7946"} }
		s.up(4, twoSeeds, storesIn(dir))
		time.Sleep(time.Minute)
		s.check(s.nodes[3].Shutdown(s.Context()))
		time.Sleep(time.Minute)
		s.wantHealthy("after one of two seeds has left")

		s.kill(1)
		s.check(s.nodes[4].Shutdown(s.Context()))
		s.start(1, twoSeeds, storesIn(dir))
		time.Sleep(time.Minute)
		s.wantHealthy("after a member has left while this node was down")

		s.check(s.nodes[2].Shutdown(s.Context()))
		time.Sleep(time.Minute)
		if found := rows(s.examine(1, Query{})); !strings.Contains(found, "seed The seed 127.1.0.2:7946 of node1 does not respond") {
			s.Errorf("after the last seed has left:\n%s", found)
		}
	})
}

func TestAdviceClearsFailedMemberEverywhere(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(3)
		s.kill(3)
		time.Sleep(time.Minute)
		if found := rows(s.examine(1, Query{})); !strings.Contains(found, "run this on each node") {
			s.Errorf("the advice does not cover node2:\n%s", found)
		}
		for _, i := range []int{1, 2} {
			_, err := s.nodes[i].Cluster.Forget("node3")
			s.check(err)
		}
		if found := s.examine(2, Query{}); len(found.Findings) > 0 {
			s.Errorf("after following the advice:\n%s", rows(found))
		}
	})
}

// The advice for a split cluster adds a seed that no flag mentions.
func TestAdviceClearsSeedOfJoinCommand(t *testing.T) {
	simulate(t, func(s *site) {
		noSeeds := func(_ int, c *parley.Config) { c.Seeds = nil }
		s.up(2, noSeeds)
		_, err := s.nodes[1].Cluster.Join(s.Context(), "127.1.0.2:7946")
		s.check(err)
		s.check(s.nodes[2].Shutdown(s.Context()))
		time.Sleep(time.Minute)
		if found := rows(s.examine(1, Query{})); !strings.Contains(found, "remains a seed until the agent restarts") {
			s.Errorf("the advice does not apply to this seed:\n%s", found)
		}
		s.check(s.nodes[1].Shutdown(s.Context()))
		s.start(1, noSeeds)
		s.wantHealthy("after following the advice")
	})
}

func TestIsolationIsOneFinding(t *testing.T) {
	for _, hasFailedPeer := range []bool{false, true} {
		e := reported([]string{"a"})
		a := e.byName["a"]
		e.self, e.nodes, a.self = "a", []*node{a}, true
		a.Membership.Missing = []status.Missing{{Name: "b", Addr: "10.0.0.2:7946"}}
		if hasFailedPeer {
			e.nodes = append(e.nodes, &node{Name: "c", Addr: "10.0.0.3:7946", Status: cluster.Failed})
		} else {
			a.Seeds = []status.Seed{{Addr: "10.0.0.2", Error: "no answer"}}
		}
		e.index()
		if v := e.view(Query{}); len(v.Findings) != 1 {
			t.Errorf("with a failed peer %v: got\n%s\nwant one finding", hasFailedPeer, rows(v))
		}
	}
}

func TestAdviceForAbsentIssuers(t *testing.T) {
	advice := func(issuer cluster.Status, peers ...string) string {
		e := reported(append([]string{"a"}, peers...))
		a := e.byName["a"]
		e.self, e.nodes, a.self = "a", slices.DeleteFunc(e.nodes, func(n *node) bool { return n.self }), true
		a.Trust = &status.Trust{Charter: "c", Signed: e.now, Renews: true, Issuers: []string{"issuer"}}
		if issuer == "" {
			a.Membership.Missing = []status.Missing{{Name: "issuer", Addr: "issuer:7946"}}
		} else {
			e.nodes = append(e.nodes, &node{Name: "issuer", Addr: "issuer:7946", Status: issuer})
		}
		e.index()
		return rows(e.view(Query{}))
	}
	for _, c := range []struct{ got, want, wrong string }{
		{advice(cluster.Left), "Start issuer", "reachable"},
		{advice(""), "a cannot reach any of its known peers", "WARN issuer"},
		{advice(cluster.Failed), "FAIL node_failed", "WARN issuer"},
		{advice("", "b"), "No issuer is reachable", "Start issuer"},
	} {
		if !strings.Contains(c.got, c.want) || strings.Contains(c.got, c.wrong) {
			t.Errorf("want %q and no %q in:\n%s", c.want, c.wrong, c.got)
		}
	}
}
