//go:build integration

package attack

import (
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// Clients connect and send nothing. They occupy only the handshake slots, and connected peers are still served.
// TestTricklingPeerIsDisconnected shows that handshakes time out.
func TestMuteConnections(t *testing.T) {
	t.Parallel()
	const slots = 128
	for _, tt := range []struct {
		name      string
		addresses int
		most      int // concurrent handshakes
	}{
		{"from one address", 1, slots / 2}, // the other half is for other networks
		{"from thirty addresses", 30, slots},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			strangers := testwait.Size(300, 1500)
			needFiles(t, 2000)
			needAddresses(t)
			to := newTarget(t, targetSpec{MaxPending: slots})
			honest := newAsker(t, to)
			honest.baseline()
			base := to.settle()

			var conns []*rawConn
			for i := range strangers {
				conns = append(conns, connect(t, to, address(i%tt.addresses)))
			}
			r := to.waitFor("each has a slot or is rejected", func(st sp.Stats) bool {
				return st.Pending == tt.most && int(st.Refused) == strangers-tt.most
			})
			if more := r.Goroutines - base.Goroutines; more > tt.most+16 {
				t.Errorf("got %d additional goroutines, want at most %d", more, tt.most+16)
			}
			if tt.addresses == 1 {
				_ = connectAndGreet(t, to, address(1)).Close()
			}
			honest.check("during")

			for _, c := range conns {
				_ = c.Close()
			}
			to.waitForBaseline(base)
			to.checkLogRate(to.look())
			_ = connectAndGreet(t, to, address(0)).Close()
			honest.check("after")
		})
	}
}
