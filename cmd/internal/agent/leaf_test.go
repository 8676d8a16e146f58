package agent

import (
	"errors"
	"net/netip"
	"regexp"
	"testing"

	"github.com/parley-mesh/parley/cluster"
)

func TestDialBackErrorsNameFlags(t *testing.T) {
	for _, c := range []struct {
		addr, seenAs string
		noLeaf       error
		want         string
	}{
		{"10.0.0.2:7946", "10.0.0.2", cluster.ErrLeafForbidden, `--leaf auto, or open or publish TCP port 7946`},
		{"192.168.1.2:7946", "10.0.0.2", cluster.ErrLeafNeedsIdentity, `come from 10.0.0.2; .* --identity .* --advertise 10.0.0.2:PORT$`},
		{"[fd00::2]:7946", "fd00::9", errors.New("no home\nis free"), `is free\. Check --max-leaves .* --advertise \[fd00::9\]:PORT$`},
	} {
		err := &cluster.DialBackError{
			Member: "hub", Addr: netip.MustParseAddrPort(c.addr), SeenAs: netip.MustParseAddr(c.seenAs), Cause: errors.New("no answer"), NoLeaf: c.noLeaf,
		}
		got := joinFault(t.Context(), []string{"hub"}, err).Error()
		if !regexp.MustCompile(`^join via hub failed: hub cannot dial this node at .*` + c.want).MatchString(got) {
			t.Errorf("%s\nwant %s", got, c.want)
		}
	}
}
