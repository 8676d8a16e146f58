package doctor

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

// advertisesLoopback makes node3 report that it listens on all interfaces, while UDP to its loopback address is lost.
func advertisesLoopback(s *site) {
	s.drop(func(_, to int, port string) bool { return to == 3 && port == "udp" })
	altered(func(r *status.Report) { r.Reach = &status.Reach{Bound: netip.MustParseAddrPort("0.0.0.0:7946")} })(s)
}

func TestUnusableAddressIsTheOnlyFinding(t *testing.T) {
	refused := status.Link{Gossip: status.Refused, UDP: status.Silent}
	relayed := status.Link{Gossip: status.Open, UDP: status.Silent, Error: "another node responds", Via: "c"}
	for name, c := range map[string]struct {
		addr, bound, peer string
		link              status.Link
		want              string
	}{
		"relayed":          {"127.0.1.1:7946", "0.0.0.0:7946", "10.0.0.2:7946", relayed, "WARN advertise"},
		"unreachable":      {"[::1]:7946", "[::1]:7946", "[fd00::2]:7946", refused, "FAIL advertise"},
		"link-local":       {"169.254.3.4:7946", "0.0.0.0:7946", "10.0.0.2:7946", refused, "FAIL advertise"},
		"both are wrong":   {"127.0.1.1:7946", "0.0.0.0:7946", "127.0.1.1:7947", refused, "FAIL advertise"},
		"on the same host": {"127.0.0.1:7946", "0.0.0.0:7946", "10.0.0.2:7946", status.Link{Gossip: status.Open, UDP: status.Open}, ""},
		"all on loopback":  {"127.0.0.1:7946", "127.0.0.1:7946", "127.0.0.1:7947", refused, "WARN cut_off"},
		"a usable address": {"10.0.0.1:7946", "0.0.0.0:7946", "10.0.0.2:7946", refused, "WARN cut_off"},
	} {
		a := &node{Name: "a", Addr: c.addr, Status: cluster.Alive, Report: &status.Report{Reach: &status.Reach{Bound: netip.MustParseAddrPort(c.bound)}}}
		c.link.Peer = "a"
		b := &node{Name: "b", Addr: c.peer, Status: cluster.Alive, self: true, Report: &status.Report{Links: []status.Link{c.link}}}
		e := &evidence{now: time.Now(), self: "b", nodes: []*node{a, b}}
		e.index()
		findings, _, _ := e.diagnose("")
		var got []string
		for _, f := range findings {
			got = append(got, string(f.Result), f.Code)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %+v, want %q", name, findings, c.want)
		}
	}
}
