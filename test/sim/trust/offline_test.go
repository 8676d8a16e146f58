//go:build integration

package trust

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/access"
)

// In a cluster of this size, a node without a network lists members as alive for minutes.
func TestLateNetworkAfterResumeLeaksNothingToRevokedNodes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		all := w.createCluster("host")
		host := all[0]
		invitation := w.invite("n*", host)
		for range 12 {
			all = append(all, w.invited(invitation).on())
		}
		w.settle(all...)
		laptop := all[1]
		heal := w.cut(laptop)
		access.GateOf(laptop.Cluster.Identity()).Pause() // as after a suspend
		time.Sleep(65 * time.Second)

		var thieves []*machine
		w.editCharter(w.editor, host, func() error {
			for _, m := range all[2:] {
				if laptop.lists(m) {
					thieves = append(thieves, m)
					must(t, w.editor.Revoke(m.Name()))
				}
			}
			return nil
		})
		if len(thieves) == 0 {
			t.Fatal("the laptop no longer lists any node")
		}
		heal()
		for _, thief := range thieves {
			if laptop.send(thief.Name()) == nil || thief.handled.Load() > 0 {
				t.Error("a revoked node received a message")
			}
		}
		w.sendInRing(laptop, host)
	})
}

// The node that joined later knows the address of the stopped node, which has never heard of it.
func TestNodeWithoutKnownPeersIsFoundByNewerNode(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hosts := w.createCluster("away", "gone")
		away, gone := hosts[0], hosts[1]
		must(t, away.Shutdown(t.Context()))
		later := w.invited(w.invite("later", gone, away)).on()
		gone.off()
		_ = away.start() // none of the members that it remembers responds
		w.sendInRing(away, later)
	})
}
