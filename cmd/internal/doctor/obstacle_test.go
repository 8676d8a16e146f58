package doctor

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/monitor/status"
)

// test/faults/netns covers the common obstacles. These are the unusual ones.
func TestObstacles(t *testing.T) {
	reach := func(bound, advertised string, back status.DialBack) status.Reach {
		return status.Reach{Bound: netip.MustParseAddrPort(bound), Addr: netip.MustParseAddrPort(advertised), DialBack: &back}
	}
	seen := func(ip string, translated bool) status.DialBack {
		return status.DialBack{SeenAs: netip.MustParseAddr(ip), Translated: translated}
	}
	for name, c := range map[string]struct {
		reach         status.Reach
		kind, command string
	}{
		"bound to another interface": {reach("10.1.0.2:7946", "10.1.0.2:7946", seen("10.2.0.2", false)),
			"wrong address", "parley agent --bind 10.2.0.2:7946 --advertise 10.2.0.2:7946"},
		"NAT of IPv6": {reach("[::]:7946", "[fd00::2]:7946", seen("2001:db8::1%$(id)", true)),
			"behind NAT", "parley agent --advertise '[2001:db8::1]':PORT"},
		"loopback behind NAT": {reach("127.0.0.1:7946", "127.0.0.1:7946", seen("203.0.113.9", true)),
			"loopback", "parley agent --bind 0.0.0.0:7946"},
		"firewall of IPv6": {reach("[::]:7000", "[fd00::2]:7000", seen("fd00::2", false)),
			"firewall", "ip6tables -I INPUT -p tcp --dport 7000 -j ACCEPT && ip6tables -I INPUT -p udp --dport 7000 -j ACCEPT"},
		"open again":   {reach("0.0.0.0:7946", "10.1.0.2:7946", status.DialBack{Reached: true}), "dialed again", "parley agent --leaf=false"},
		"empty report": {status.Reach{DialBack: &status.DialBack{Translated: true}}, "not published", "parley agent --advertise HOST:PORT"},
	} {
		n := new(node)
		n.Report = &status.Report{Reach: &c.reach}
		if o := obstacleOf(n); !strings.Contains(o.kind, c.kind) || o.command != c.command {
			t.Errorf("%s: got %+v, want %q and %q", name, o, c.kind, c.command)
		}
	}
}
