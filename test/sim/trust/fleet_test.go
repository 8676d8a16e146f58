//go:build integration

package trust

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// fleet starts three servers, and leaves that save power and track other leaves on demand.
func (w *world) fleet(count int) (servers, leaves []*machine) {
	servers = w.createCluster("s1", "s2", "s3")
	invitation := w.invite("dev-*", servers...)
	for i := range count {
		leaves = append(leaves, w.leaf(fmt.Sprint("dev-", i), invitation).on())
	}
	time.Sleep(5 * time.Minute) // the leaves have settled on their homes
	return servers, leaves
}

func (w *world) leaf(name, invitation string) *machine {
	m := w.invited(invitation).behindNAT()
	m.cfg.Name = name
	m.cfg.Cluster.Leaf, m.cfg.Cluster.SavePower, m.cfg.Cluster.LeavesOnDemand = cluster.LeafAlways, true, true
	return m
}

func (w *world) inviteMany(through *machine, count int) {
	w.editCharter(w.editor, through, func() (err error) {
		for i := 0; i < count && err == nil; i++ {
			_, err = w.editor.Invite(charter.Terms{Name: fmt.Sprint("unit-", i), Until: time.Now().Add(time.Hour)})
		}
		return err
	})
}

func (w *world) publishPolicy(through *machine, size int) {
	w.editCharter(w.editor, through, func() error {
		_, err := w.editor.SetPolicy([]byte("node:* * *\n" + strings.Repeat("# twenty characters\n", size/20)))
		return err
	})
}

func (m *machine) bytes() int {
	traffic := m.process.Host().Traffic()
	return traffic.Sent + traffic.Received
}

// costsAtMost fails if f and the following minute cost any of the machines more than limit bytes.
func (w *world) costsAtMost(limit int, what string, machines []*machine, f func()) {
	w.t.Helper()
	var before []int
	for _, m := range machines {
		before = append(before, m.bytes())
	}
	f()
	time.Sleep(time.Minute)
	most := 0
	for i, m := range machines {
		most = max(most, m.bytes()-before[i])
	}
	if w.t.Logf("%s costs up to %d bytes", what, most); most > limit {
		w.t.Errorf("want at most %d bytes", limit)
	}
}

func (w *world) haveOneCharter(all ...*machine) {
	w.t.Helper()
	for _, m := range all {
		if s := m.status(); s.Charter != w.editor.State().Digest().Short() || s.LacksGossipKey {
			w.t.Errorf("%s lacks the latest charter or its key: %+v", m.Name(), s)
		}
	}
}

func TestLeafGetsOnlyTheChangeAndOnlyOnce(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		servers, leaves := w.fleet(8)
		w.inviteMany(servers[0], 1000) // too large for the control connections
		w.haveOneCharter(leaves...)
		time.Sleep(time.Minute)

		var invitation string
		w.costsAtMost(4000, "an invitation", leaves, func() { invitation = w.invite("new", servers[0]) })
		w.costsAtMost(2000, "its use", leaves, func() { w.leaf("new", invitation).on().off() }) // a leaf that stayed online might make a home move another leaf
		w.costsAtMost(45_000, "a policy of 20 KB", leaves, func() { w.publishPolicy(servers[0], 20_000) })
		w.costsAtMost(4000, "a revocation", leaves[1:], func() { w.revoke(servers[0], "dev-0") })
		w.haveOneCharter(leaves[1:]...)
		for _, m := range leaves[1:] {
			if m.gossipKey() != servers[0].gossipKey() || m.gossipKey() == leaves[0].gossipKey() {
				t.Errorf("%s does not use the new gossip key", m.Name())
			}
		}
		if slices.Contains(leaves[0].Cluster.Keys().IDs(), servers[0].gossipKey()) {
			t.Error("the revoked leaf has the new gossip key")
		}
	})
}

func TestMemberGetsOnlyTheChange(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		servers := w.createCluster("s1", "s2", "s3", "s4")
		w.inviteMany(servers[0], 3000) // 600 KB
		time.Sleep(3 * time.Minute)
		w.costsAtMost(100_000, "an invitation and a minute of gossip", servers[1:], func() { w.invite("new", servers[0]) })
	})
}

func TestLeafThatWasOfflineGetsOnlyTheChanges(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		servers, leaves := w.fleet(1)
		w.inviteMany(servers[0], 1000)
		leaves[0].off()
		time.Sleep(3 * time.Minute)
		for i := range 10 {
			w.invite(fmt.Sprint("new-", i), servers[0])
		}
		w.revoke(servers[0], "unit-1")
		w.publishPolicy(servers[0], 60_000) // 107 KB on the wire
		for _, m := range servers {
			m.off()
			m.on()
			w.settle(servers...)
		}
		defer w.net.Add(simnet.Fault{Latency: 20 * time.Millisecond, Rate: 2_000_000, Hits: func(a, b netip.Addr) bool { return a == leaves[0].ip || b == leaves[0].ip }})()
		w.costsAtMost(220_000, "a start", leaves, func() { leaves[0].on() })
		w.haveOneCharter(leaves...)
	})
}

func TestPublicationThroughALeafCoversTheFleet(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		servers, leaves := w.fleet(6)
		publisher, silent, others := leaves[0], leaves[1], leaves[2:]
		defer time.AfterFunc(15*time.Second, w.cut(silent)).Stop()
		must(t, w.editor.Revoke("other"))
		signed, err := w.editor.Sign()
		must(t, err)
		var survey trust.Survey
		w.costsAtMost(4000, "a revocation", others, func() {
			begun := time.Now()
			survey, err = friend.Of(publisher.Cluster).Trust().Publish(t.Context(), signed)
			must(t, err)
			w.haveOneCharter(slices.Concat(servers, others)...)
			if taken := time.Since(begun); taken > 10*time.Second {
				t.Errorf("the unresponsive leaf delayed the result by %v, want at most 10 s", taken)
			}
		})
		if len(survey.Nodes) != len(servers)+len(leaves)-1 || survey.Incomplete != "" {
			t.Errorf("the survey has %d nodes and Incomplete = %q, want all other nodes", len(survey.Nodes), survey.Incomplete)
		}
		for _, r := range survey.Nodes {
			if r.Confirmed == (r.Name == silent.Name()) || r.Confirmed == (r.Error != "") {
				t.Errorf("%s: Confirmed = %v with the error %q, want an error only for the unresponsive leaf", r.Name, r.Confirmed, r.Error)
			}
		}
		w.haveOneCharter(silent)
	})
}

func TestLeavesLearnOfAContestedNameFromTheirHomes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		servers, leaves := w.fleet(1)
		invitation := w.invite("twin", servers...)
		first, second := w.invited(invitation), w.invited(invitation)
		heal := w.cut(servers[0], first)
		time.Sleep(time.Minute)
		first.on().off()
		second.on().off()
		heal()
		w.within(2*time.Minute, "the leaf rejects both", func() bool { return slices.Equal(leaves[0].status().Contested, []string{"twin"}) })
	})
}

func TestRevocationReachesAServerThatThePublisherCannot(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		servers, leaves := w.fleet(4)
		a, b := servers[0].ip, servers[2].ip
		defer w.net.Add(simnet.Fault{Cut: true, Hits: func(x, y netip.Addr) bool { return x == a && y == b || x == b && y == a }})()
		w.editCharter(w.editor, servers[0], func() error { return w.editor.Revoke("other") })
		time.Sleep(10 * time.Second)
		w.haveOneCharter(slices.Concat(servers, leaves)...)
	})
}

func TestLeafForwardsManuallyCopiedCharter(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		servers, leaves := w.fleet(3)
		must(t, w.editor.Revoke("other"))
		signed, err := w.editor.Sign()
		must(t, err)
		leaves[0].write(charter.FileSigned, string(signed))
		must(t, leaves[0].Cluster.ReloadIdentity())
		time.Sleep(5 * time.Second)
		w.haveOneCharter(slices.Concat(servers, leaves)...)
	})
}
