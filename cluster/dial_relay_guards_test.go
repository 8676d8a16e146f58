package cluster

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

func TestRelayLeadsOnlyToSharedPortsOfLiveMembers(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		s.serve(s.server, "shared", 7001, true)
		unshared := s.bystander(fmt.Sprint(s.server.address().Addr(), ":22"), s.home1)
		request := func(to *Node, port uint16) wire.ConnectRequest {
			r, err := s.home2.dialer.NewConnectRequest(s.home2.roster.Record(to.key), port, to.name)
			must(t, err)
			return r
		}
		ask := func(relay *Node, request wire.ConnectRequest) error {
			body := append(request.Port.Append(nil), s.home2.transport.Keys().Encrypt(request.Append(nil))...)
			conn, err := s.home2.dialer.dialWithPreamble(t.Context(), relay.address(), wire.Preamble(wire.PreamblePort, body))
			must(t, err)
			defer conn.Close()
			_, err = s.home2.dialer.AwaitAccepted(t.Context(), conn)
			return err
		}
		want := func(what string, got, want error) {
			t.Helper()
			if got != want {
				t.Errorf("%s: got %v, want %v", what, got, want)
			}
		}
		good := request(s.server, 7001)
		want("a good request", ask(s.home1, good), nil)
		want("a replayed request", ask(s.home1, good), dial.ErrRefused)
		want("another node's signature", ask(s.home1, s.sealedBy(s.a, request(s.server, 7001))), dial.ErrRefused)
		want("another port", ask(s.home1, request(s.server, 22)), underlay.ErrDirect)
		want("the address of a leaf", ask(s.home1, request(s.a, 0)), underlay.ErrNoRoute)
		want("a leaf as the relay", ask(s.join("c", forcedLeaf), request(s.server, 7001)), underlay.ErrNoRoute)
		if len(unshared()) > 0 {
			t.Error("the other port was dialed")
		}
		s.setFile(pki.FileRevoked, "node:server", s.home1)
		want("a revoked member", ask(s.home1, request(s.server, 7001)), underlay.ErrNoRoute)
	})
}

func TestProbesOfAdditionalAddressBackOff(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		const further = "10.0.9.9:7946"
		received := s.bystander(further, s.home1)
		r := *s.home1.roster.Record(s.server.key)
		r.Also = []netip.Addr{netip.MustParseAddrPort(further).Addr()}
		must(t, s.server.Close())
		for begun := time.Now(); time.Since(begun) < 3*time.Minute; time.Sleep(200 * time.Millisecond) {
			if _, err := s.home1.dialer.Probe(t.Context(), &r); err == nil {
				t.Fatal("Probe connected to an address that did not authenticate")
			}
			if to := s.home1.dialer.PacketAddr(&r); to != r.Addr {
				t.Fatalf("packets go to %v, want %v", to, r.Addr)
			}
		}
		if got := len(received()); got == 0 || got > 16 {
			t.Errorf("the additional address received %d handshakes, want 1 to 16", got)
		}
	})
}
