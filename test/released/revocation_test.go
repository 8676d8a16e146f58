//go:build integration

package released

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A revocation list that is published through a node of one version reaches a node of the other.
func TestReleasedNodeReceivesAndPublishesRevocations(t *testing.T) {
	needHistory(t)
	t.Parallel()
	m, program := newMachine(t, "shop"), latest.build(t)
	m.Start(program, "ca", "init").End(0)
	m.Start(program, "ca", "issue", "old", "today").End(0)
	old := startAgent(m, program, "old")
	today := startAgent(m, harness.Build(t), "today", "--join", old.addr)
	old.awaitMembers(`"today"`)

	for _, pair := range [][2]*agent{{old, today}, {today, old}} {
		pair[0].command("ca", "revoke", "node:lost-by-"+pair[0].name).End(0)
		published := string(readFile(t, m.Dir, "ca", "revoked.signed"))
		// A node can confirm a list as soon as it is in force, which may be just before the list is written to
		// disk.
		testwait.For(t, pair[1].name+" stores the list", func() bool {
			stored, _ := os.ReadFile(filepath.Join(m.Dir, pair[1].name, "revoked.signed"))
			return strings.Contains(string(stored), published)
		})
	}
}

// The archive contains a published list that revokes the identity "stolen". A current agent must still enforce that
// list.
func TestStoredRevocationIsEnforced(t *testing.T) {
	t.Parallel()
	eachOf(t, withRevocations, func(t *testing.T, r release) {
		m := newMachine(t, r.contents(t).Cluster)
		r.unpack(t, "data.tar.gz", m.Dir)
		skipBeforeValidity(t, m)
		one := startAgent(m, harness.Build(t), "node1")
		ping := func(name string) *harness.Process {
			return m.Parley("ping", "--count", "1", "--join", one.addr, "--identity", name, "node1")
		}
		ping("node3").End(0)

		// Give the revoked identity the current gossip key, so that only the revocation list can reject it.
		check(t, os.WriteFile(filepath.Join(m.Dir, "stolen", "gossip.key"), readFile(t, m.Dir, "node1", "gossip.key"), 0o600))
		stolen := ping("stolen")
		if stolen.Wait() == 0 {
			t.Error("the revoked identity reached node1")
		}
		contains(t, stolen.Err(), "revoked")
	})
}
