//go:build integration

package released

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A leaf cannot join a cluster with a member before 0.3, because that member does not support leaves. The error names
// the member if the seed is a current node.
func TestLeafCannotJoinWithPreLeafMember(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBefore(t, v03, func(t *testing.T, r release) {
		m, current := newMachine(t, "shop"), harness.Build(t)
		m.Start(current, "ca", "init").End(0)
		m.Start(current, "ca", "issue", "hub", "old", "edge").End(0)
		hub := startMember(t, m, current, "hub")
		old := startMember(t, m, r.build(t), "old", "--join", hub.addr)
		hub.awaitMembers(`"old"`)
		for seed, want := range map[*agent]string{
			hub: `leaves require all members to be upgraded, but "old" runs an older release`,
			old: "upgrade all members",
		} {
			edge := m.Start(current, "agent", "--identity", "edge", "--bind", "127.0.0.1:0", "--leaf=on", "--join", seed.addr)
			if edge.Wait() == 0 {
				t.Error("the leaf exited with code 0, want a failure")
			}
			contains(t, edge.Err(), want)
		}

		old.command("leave").End(0)
		hub.awaitMembers(`"left"`)
		edge := startMember(t, m, current, "edge", "--leaf=on", "--join", hub.addr)
		hub.command("ping", "--count", "1", edge.name).End(0)
	})
}

// A node before 0.3 can join a cluster that already has leaves. It does not list the leaves, but messaging between all
// other pairs of nodes continues.
func TestReleasedNodeJoinsClusterWithLeaves(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBefore(t, v03, func(t *testing.T, r release) {
		m, current := newMachine(t, "shop"), harness.Build(t)
		m.Start(current, "ca", "init").End(0)
		m.Start(current, "ca", "issue", "hub", "old", "a", "b").End(0)
		hub := startMember(t, m, current, "hub")
		a := startMember(t, m, current, "a", "--leaf=on", "--join", hub.addr)
		b := startMember(t, m, current, "b", "--leaf=on", "--join", hub.addr)
		a.addr, b.addr = hub.addr, hub.addr
		old := startMember(t, m, r.build(t), "old", "--join", hub.addr)
		a.awaitMembers(`"old"`)

		for _, pair := range [][2]*agent{{a, b}, {hub, a}, {b, hub}} {
			exchange(t, pair[0], pair[1])
			exchangeTopics(t, pair[0], pair[1])
		}
		exchange(t, hub, old)

		// A key rotation by the old node skips the leaves. The home has no other nodes to confirm the change with, so
		// it does not switch to the new key.
		old.command("keys", "rotate").End(8)
		old.command("send", "hub", "after its rotation").End(0)

		// A leaf that is adopting the old node's key can drop the key of a concurrent rotation. That rotation is then
		// rejected, so retry it.
		testwait.For(t, "a rotation replaces both keys", func() bool {
			rotation := b.command("keys", "rotate")
			if rotation.Wait() == 0 {
				return true
			}
			if !strings.Contains(rotation.Err(), "did not start using the new key") {
				contains(t, rotation.Err(), "would be locked out")
			}
			return t.Failed()
		})
		exchange(t, b, a)
		exchange(t, hub, old)
	})
}

// A released leaf and a current leaf reach each other through a home of either version.
func TestReleasedAndCurrentLeavesInteroperate(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseSince(t, v03, func(t *testing.T, r release) {
		released, current := r.build(t), harness.Build(t)
		for name, program := range map[string]string{"released home": released, "current home": current} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				m := newMachine(t, "shop")
				m.Start(current, "ca", "init").End(0)
				m.Start(current, "ca", "issue", "hub", "old", "today").End(0)
				hub := startMember(t, m, program, "hub")
				old := startMember(t, m, released, "old", "--leaf=on", "--join", hub.addr)
				today := startMember(t, m, current, "today", "--leaf=on", "--join", hub.addr)
				old.addr, today.addr = hub.addr, hub.addr
				for _, pair := range [][2]*agent{{old, today}, {today, old}} {
					exchange(t, pair[0], pair[1])
					exchangeTopics(t, pair[0], pair[1])
					exchangeJobs(t, pair[0], pair[1])
				}
			})
		}
	})
}
