//go:build integration

package released

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// The current CA commands can administer 0.4 nodes, but need --join to reach them. The commands report that 0.4 issuers
// ignore the withdrawal of an invitation.
func TestCAAdministersReleasedNodes(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBetween(t, v04, v05, func(t *testing.T, r release) {
		m := newMachine(t, "parley")
		r.unpack(t, "invited.tar.gz", m.Dir)
		if time.Now().Before(readCertificate(t, m.Dir, "ca", "ca.crt").NotBefore) {
			t.Skip("the clock is earlier than the stored CA certificate")
		}
		two := startInvited(m, r.build(t), "node2")
		contains(t, m.Parley("ca", "list", "--ca", "ca", "--join", two.Addr).End(0), "revoked", "worker-*")

		m.Parley("init", "--setup", "--ca", "ca", "--data-dir", "rebuilt", "--bind", "127.0.0.1:1", "--join", two.Addr, "node1").End(0)
		one := m.Agent("node1", "--data-dir", "rebuilt")
		two.WaitStatus("alive", "node1")

		withdraw := func(code int, route ...string) *harness.Process {
			p := m.Parley(append([]string{"ca", "withdraw", "--ca", "ca", "worker-*"}, route...)...)
			p.End(code)
			return p
		}
		contains(t, withdraw(6, "--agent", "node2").Err(), "repeat the command with --join HOST")
		contains(t, withdraw(6, "--join", two.Addr).Err(), `"parley ca issuer --dismiss node2"`)
		m.Parley("ca", "issuer", "--ca", "ca", "--join", two.Addr, "--dismiss", "node2").End(0)
		withdraw(0, "--join", two.Addr)
		for _, seed := range []string{one.Addr, two.Addr} {
			late := m.Parley("agent", "--setup", "--data-dir", "late", "--join", "file:workers.invitation", "--join", seed)
			if late.Wait() == 0 {
				t.Errorf("the withdrawn invitation still works at %s", seed)
			}
		}
	})
}
