package trust

import (
	"context"
	"crypto/x509"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// slowToRedial is a node that dials its peers by address. Each handshake after the first with a peer takes redialTime.
type slowToRedial struct {
	*running
	dials [2]atomic.Int64 // by peer
}

const redialTime = 5 * time.Second

func (n *slowToRedial) Members() []Member {
	members := n.running.Members()
	for i := range members {
		members[i].Addr = netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), uint16(i+1))
	}
	return members
}

func (n *slowToRedial) Dial(ctx context.Context, to Contact) (net.Conn, error) {
	i := to.Addr.Port() - 1
	near, far := net.Pipe()
	go func() {
		if n.dials[i].Add(1) > 1 {
			time.Sleep(redialTime)
		}
		n.peers[i].serve(ctx, far)
	}()
	return near, nil
}

// A revoked node responds immediately, but the only member that knows of the revocation responds only when redialed.
// The node must wait for that member before it opens its gate.
func TestCatchUpWaitsForAMemberThatIsDialedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, all := issuers(t, "node", "thief", "member")
		node, member := all[0], all[2]
		check(ca.Revoke("thief"))
		publish(ca, member)
		member.override = func(caller *x509.Certificate, h hello) answer {
			if h.Renew == nil {
				return answer{Refusal: refusalOf(charter.ErrUnknownIssuer), Knows: &h.Knows}
			}
			return member.answer(t.Context(), caller, h)
		}
		node.peers = all[1:]
		node.node = &slowToRedial{running: run(node)}
		node.MarkStale()
		node.Start()

		time.Sleep(redialTime - time.Second)
		if node.cfg.Gate.IsOpen() {
			t.Error("the gate is open before the member's second response")
		}
		time.Sleep(time.Minute)
		if knows := node.store.State().Revokes("thief", "1"); !knows || !node.cfg.Gate.IsOpen() {
			t.Errorf("got revocation known=%v and gate open=%v, want both", knows, node.cfg.Gate.IsOpen())
		}
	})
}
