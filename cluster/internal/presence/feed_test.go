package presence

import (
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestLeafReportedWhileRevokedReturnsWhenRevocationIsLifted(t *testing.T) {
	for _, self := range []wirefmt.Metadata{asMember, asLeaf} {
		for _, hasRecord := range []bool{true, false} {
			run(t, self, func(f *fixture) {
				r, h := leaf("a"), f.listedHome("home")
				f.send(h, alive(r, "home"))
				f.setRevoked("a", true)
				entry := alive(r, "home")
				if !hasRecord {
					entry.Record, entry.HomeList = nil, nil
				}
				f.send(h, entry)
				f.wantStatus(r, roster.Failed)

				f.setRevoked("a", false)
				if h.closed.Load() { // the home repeats its report only on a new connection
					f.drop(h)
					f.send(f.home("home"), alive(r, "home"))
				}
				f.wantStatus(r, roster.Alive)
			})
		}
	}
}

func TestReportCountsBeforeLiftedRevocationIsEnforced(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		r, h := leaf("a"), f.listedHome("home")
		f.send(h, alive(r, "home"))
		f.setRevoked("a", true)
		f.node.Reject("a", nil)
		f.send(h, wire.Entry{Key: r.Key, Alive: true})
		f.wantStatus(r, roster.Alive)
	})
}

func TestRejectedReportsCauseAtMostOneReconnectionPerTrustChange(t *testing.T) {
	for _, c := range []struct {
		err                 error
		isAlive, reconnects bool
	}{
		{identity.ErrRevoked, true, true},
		{identity.ErrRevoked, false, false},
		{charter.ErrUnknownGrant, false, true},
		{charter.ErrUnknownIssuer, false, true},
		{nil, true, false},
	} {
		run(t, asLeaf, func(f *fixture) {
			f.t.Logf("%+v", c)
			r := leaf("a")
			f.node.Reject("a", c.err)
			for range 2 {
				h := f.listedHome("home")
				for range 3 {
					f.send(h, wire.Entry{Key: r.Key, Record: r.Raw, Alive: c.isAlive})
					f.ListAgainAfterNewCharter()
				}
				f.want("closed without a change", h.closed.Load(), false)

				f.node.Reject("other", nil)
				f.send(h, wire.Entry{Key: r.Key, Record: r.Raw, Alive: c.isAlive}) // does not postpone the reconnection
				f.ListAgainAfterNewCharter()
				f.want("closed after a change", h.closed.Load(), c.reconnects)
				f.drop(h)
			}
		})
	}
}
