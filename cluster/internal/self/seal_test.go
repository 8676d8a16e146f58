package self

import (
	"bytes"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/pki"
)

func (f *fixture) hasShortSeal() bool { return len(f.Roster.Self().Seal) <= pki.MaxShortSeal }

func TestOnlyALargeCertificateIsSentSeparately(t *testing.T) {
	for kind, isShort := range map[certificate]bool{small: false, medium: false, large: true} {
		simulate(t, string(kind), func(t *testing.T) {
			f := newFixture(t, kind)
			equal(t, "short seal", f.hasShortSeal(), isShort)
			equal(t, "logged", strings.Contains(f.log.String(), "is sent separately"), isShort)
			f.addPeers()
			f.SpreadCertificate()
			f.SendCertificate(f.Roster.Current("member"))
			equal(t, "sent", len(f.packets) > 0, isShort)
		})
	}
}

func TestNodeSwitchesToShortSealsOnlyIfThatMakesAChangeFit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, medium)
		wantLimit(t, f.setTags(400), 512)
		must(t, f.setTags(1))
		equal(t, "short seal after a failure", f.hasShortSeal(), false)
		equal(t, "log", f.log.String(), "")

		must(t, f.setTags(200))
		equal(t, "short seal after a success", f.hasShortSeal(), true)
		wantLimit(t, f.setTags(400), 512)
		must(t, f.setTags(1))
		equal(t, "short seal from then on", f.hasShortSeal(), true)
	})
}

func TestEachCertificateIsSpreadOnceToLiveMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, large)
		f.addPeers()
		f.SpreadCertificate()
		first := f.wantPackets("member")
		seal, isCertificate := bytes.CutPrefix(first, wire.UserMsg(wire.MsgCertificate))
		equal(t, "is a certificate message", isCertificate, true)
		equal(t, "has a full seal", len(seal) > largeSeal, true)

		must(t, f.setTags(1))
		f.wantPackets()
		f.SendCertificate(f.Roster.Current("member"))
		equal(t, "repeats the packet", bytes.Equal(f.wantPackets("member"), first), true)

		f.renew()
		equal(t, "repeats the packet after a renewal", bytes.Equal(f.wantPackets("member"), first), false)
	})
}

func TestHomeListIsSealedForThisInstance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, small)
		list := wire.HomeList{Homes: []string{"hub"}}
		seal, err := f.SealHomeList(list)
		must(t, err)
		_, err = f.Identity.Open(seal, wire.PurposeHomeList, []byte(f.Key), list.Signed())
		must(t, err)
	})
}
