//go:build integration

package released

import (
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// Once a subscription is confirmed on a node of either version, it receives the next message from every publisher,
// including one that has not used the topic before.
func TestTopicsInFleetWithReleasedNodes(t *testing.T) {
	needHistory(t)
	testwait.LongOnly(t)
	t.Parallel()
	released, current := latest.build(t), harness.Build(t)
	for name, second := range map[string]string{"released leaf": current, "released leaf and home": released} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "shop")
			m.Start(current, "ca", "init").End(0)
			m.Start(current, "ca", "issue", "hub1", "hub2", "old", "a", "b", "cli").End(0)
			hub := startMember(t, m, current, "hub1")
			nodes := []*agent{hub, startMember(t, m, second, "hub2", "--join", hub.addr)}
			for _, leaf := range [][2]string{{"a", current}, {"b", current}, {"old", released}} {
				n := startMember(t, m, leaf[1], leaf[0], "--leaf=on", "--join", hub.addr)
				n.command("publish", "for."+n.name, "nobody has subscribed yet").Wait()
				n.command("publish", "for.old", "nobody has subscribed yet").Wait()
				nodes = append(nodes, n)
			}
			for _, to := range nodes[1:] {
				subscriber := to.command("subscribe", "for."+to.name)
				subscriber.Await("subscribed")
				for _, from := range nodes {
					contains(t, from.command("publish", "--acked", "for."+to.name, "from "+from.name).End(0), to.name)
				}
				for _, program := range []string{current, released} {
					publish := m.Start(program, "publish", "--join", hub.addr, "--identity", "cli", "--acked", "for."+to.name, "from a command")
					contains(t, publish.End(0), to.name)
				}
				subscriber.Kill()
			}
		})
	}
}
