package doctor

import (
	"regexp"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func (s *site) renew(i int) {
	id := s.nodes[i].Cluster.Identity()
	_, err := s.authority.Issue(id.Dir(), id.Name(), pki.Leaf{})
	s.check(err)
	s.check(s.nodes[i].Cluster.ReloadIdentity())
}

func (s *site) wantNoFault(from ...int) {
	s.Helper()
	for _, i := range from {
		if v := s.examine(i, Query{}); len(v.Findings) > 0 {
			s.Fatalf("node%d finds:\n%s", i, rows(v))
		}
	}
}

func (s *site) wantRows(from int, want string) {
	s.Helper()
	if got := rows(s.examine(from, Query{})); !regexp.MustCompile(want).MatchString(got) {
		s.Fatalf("node%d finds:\n%swant %s", from, got, want)
	}
}

func TestReusedAddressCausesNoFinding(t *testing.T) {
	for _, name := range []string{"node1", "prod"} { // separate clusters often use the same names
		simulate(t, func(s *site) {
			s.up(3, s.secured)
			s.check(s.nodes[3].Shutdown(s.Context()))
			s.kill(3)
			time.Sleep(40 * time.Second)
			s.authority = nil
			s.start(3, func(_ int, c *parley.Config) { c.Name, c.Seeds = name, nil }, s.secured)
			time.Sleep(30 * time.Second)
			s.wantRows(3, "^(NOTE certificate_refused An unknown node called node[12] [^\n]*\n)+$")
			s.wantNoFault(1, 2)
		})
	}
}

func TestFindingsClearAfterARenewal(t *testing.T) {
	testwait.Heavy(t)
	simulate(t, func(s *site) {
		s.up(3, s.secured, on(1, func(c *parley.Config) { s.issue(c, time.Minute) }))
		time.Sleep(2 * time.Minute)
		s.start(4, s.secured) // it rejects its seed, and gives up
		s.kill(4)
		for i := 1; i <= 2; i++ {
			s.wantRows(i, "^FAIL certificate_refused The certificate of node1 ")
		}
		s.renew(1)
		time.Sleep(time.Minute)
		s.wantNoFault(1, 2, 3)
	})
}

func TestRevokedNodeThatRedialsCausesNoFinding(t *testing.T) {
	testwait.Heavy(t)
	simulate(t, func(s *site) {
		s.up(3, s.secured)
		for i := 2; i <= 3; i++ {
			s.identityFile(i, "revoked", "node:node1") // their seed
			s.check(s.nodes[i].Cluster.Keys().Replace(time.Now(), key(2)))
		}
		for range 8 {
			time.Sleep(15 * time.Second)
			s.wantNoFault(2, 3)
		}
		s.wantRows(2, "NOTE certificate_refused node1 is revoked")
		if n := s.nodes[2].Cluster.Stats().Strangers; n.ForeignStreams > 0 || n.RevokedStreams == 0 {
			s.Errorf("an alert would fire: %+v", n)
		}
	})
}

func TestLiftedRevocationHidesNothing(t *testing.T) {
	testwait.Heavy(t)
	simulate(t, func(s *site) {
		withLeaf(s)
		for i := 1; i <= 2; i++ {
			s.identityFile(i, "revoked", "node:node3")
		}
		time.Sleep(20 * time.Second)
		s.identityFile(3, "policy", "tag:role=server home *")
		for i := 1; i <= 2; i++ {
			s.identityFile(i, "revoked", "# nobody")
		}
		time.Sleep(2 * time.Minute)
		s.wantRows(1, "^NOTE leaf_away node3")
		s.wantRows(3, "^FAIL leaf_homes")
	})
}

// The nodes of one process share a clock, so the test fakes the rejections that a wrong clock would cause.
func TestFindingsClearAfterTheClockIsCorrected(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(3, s.secured)
		then, expired := time.Now(), identity.ErrExpired.Error()
		s.alter(2, func(r *status.Report) {
			r.Rejections = []status.Rejection{
				{Name: "node3", Cause: cluster.CauseOwnCertificate, Reason: "says " + expired, First: then, Last: then},
				{Addr: "127.1.0.3", Cause: cluster.CauseOwnCertificate, First: then, Last: then},
			}
		})
		s.mute(3)
		s.wantRows(1, "^FAIL certificate_refused node3 rejects the certificate of node2 .* timedatectl .*\n$")
		s.alter(3, func(r *status.Report) {
			r.Rejections = []status.Rejection{{Addr: "127.1.0.2", Name: "node2", Cause: cluster.CauseCertificate, Reason: expired, First: then, Last: then}}
		})
		s.wantNoFault(1)
	})
}

func TestAnotherMachineWithTheNameOfAHealthyNode(t *testing.T) {
	for reason, want := range map[string]string{
		"it is revoked: its invitation has been used by another machine": `^NOTE certificate_refused A machine at 127.1.0.9 tried to enroll as node2 with a used invitation .* not affected.* parley ca invite NAME\n$`,
		"it is revoked": `^$`,
	} {
		simulate(t, func(s *site) {
			s.up(3, s.secured)
			s.alter(2, func(r *status.Report) {
				r.Rejections = []status.Rejection{{Addr: "127.1.0.9", Name: "node2", Cause: cluster.CauseCertificate, Reason: reason, First: time.Now(), Last: time.Now()}}
			})
			time.Sleep(2 * time.Second)
			s.wantNoFault(1)
			s.wantRows(1, want)
		})
	}
}
