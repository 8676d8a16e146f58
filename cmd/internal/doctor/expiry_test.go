package doctor

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestCertificateOfAStoppedNodeExpires(t *testing.T) {
	testwait.Heavy(t)
	simulate(t, func(s *site) {
		s.up(3, s.secured, on(3, func(c *parley.Config) { s.issue(c, 45*time.Minute) }))
		s.check(s.nodes[3].Shutdown(s.Context()))
		time.Sleep(time.Minute)
		s.wantNoFault(1)

		time.Sleep(20 * time.Minute)
		s.start(4, s.secured) // it learns of node3 from the others
		time.Sleep(10 * time.Second)
		for _, from := range []int{1, 4} {
			s.wantRows(from, `^WARN certificate_expiry The certificate of node3, which is not running, expires in 24 minutes .* parley ca issue node3\n$`)
		}
		time.Sleep(25 * time.Minute)
		s.wantRows(1, `^WARN certificate_expiry The certificate of node3, which is not running, has expired`)

		s.start(3, s.secured)
		time.Sleep(10 * time.Second)
		s.wantNoFault(1, 2, 3)
	})
}
