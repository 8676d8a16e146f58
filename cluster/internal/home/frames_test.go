package home

import (
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/pki"
)

func TestHomeListVouchingAndListingAreAtomic(t *testing.T) {
	run(t, func(f *fixture) {
		a, m := f.client(record("a", 2, asLeaf)), f.client(record("m", 3))
		f.server.admitClient(a, nil)
		f.server.admitClient(m, nil)
		f.server.startFeed(m, new(wire.Follow))
		clear(m.pending)
		key, list := a.Record.Key, wire.HomeList{Number: 1, Homes: []string{"home", otherHome(true)}}.Append(nil)
		f.ObserveFirstUnlock(func() { f.want("error", f.server.handleHomeList(a, list), nil) }, func() {
			entry := f.server.entryForWatcherLocked(key)
			f.want("vouched", f.server.Conns.VouchesForLocked(key), true)
			f.want("listed", f.Table.Get(key).Alive(), true)
			f.want("reported list", entry.HomeList, list)
			f.want("spares", len(f.server.spares), 1)
			f.want("entries for the watcher", len(m.pending), 1)
		})
	})
}

func TestLeafIsListedOnlyOnceItNamesThisHome(t *testing.T) {
	run(t, func(f *fixture) {
		a := record("a", 2, asLeaf)
		p := f.connect(a)
		p.send(wire.FrameRecord, updated(a).Raw)
		f.want("listed", f.Roster.Record(a.Key) != nil, false)
		p.listHomes(1, "home")
		f.want("stamp", f.Roster.Record(a.Key).Stamp, 2)
		p.send(wire.FrameRecord, updated(updated(a)).Raw)
		f.want("stamp", f.Roster.Record(a.Key).Stamp, 3)
		p.listHomes(2, "home", "other")
		f.want("homes", f.Roster.Record(a.Key).HomeList.Homes, []string{"home", "other"})
	})
}

func TestGoodbyeIsAcknowledgedByClosing(t *testing.T) {
	run(t, func(f *fixture) {
		a := record("a", 2, asLeaf)
		p := f.join(a)
		p.send(wire.FrameRecord, updated(a, leaving).Raw)
		p.wantEnd(false)
		f.want("status", f.Roster.Record(a.Key).Status, roster.Left)
	})
}

func TestRenewedCertificateClosesTheConnectionWithoutAnError(t *testing.T) {
	run(t, func(f *fixture) {
		a := record("a", 2, asLeaf)
		p := f.join(a)
		f.Reject("a", new(pki.UnknownCertificateError))
		p.send(wire.FrameRecord, updated(a).Raw)
		p.wantEnd(false)
	})
}

func TestInvalidFrameClosesTheConnection(t *testing.T) {
	for name, bad := range map[string]frame{
		"truncated follow":          {wire.FrameFollow, []byte{1}},
		"truncated record":          {wire.FrameRecord, []byte{1}},
		"truncated list":            {wire.FrameHomeList, []byte{1}},
		"truncated want":            {wire.FrameWant, []byte{1}},
		"truncated site":            {wire.FrameSite, []byte{1}},
		"record of another node":    {wire.FrameRecord, record("b", 3, asLeaf).Raw},
		"list that omits this home": {wire.FrameHomeList, wire.HomeList{Number: 1, Homes: []string{"other"}}.Append(nil)},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				p := f.connect(record("a", 2, asLeaf))
				p.send(bad.kind, bad.body)
				p.wantEnd(true)
				f.want("records", len(f.Roster.All()), 1)
			})
		})
	}
}

func TestListWithAnInvalidSignatureIsRejected(t *testing.T) {
	run(t, func(f *fixture) {
		f.Reject("a", errors.New("bad signature"))
		f.join(record("a", 2, asLeaf)).wantEnd(true)
	})
}

func TestWatcherMaySendOnlyTheFramesOfOtherProtocols(t *testing.T) {
	run(t, func(f *fixture) {
		f.server.Frames.Add(func(*Client, byte, []byte) error { return io.ErrNoProgress })
		a, m := f.connect(record("a", 2, asLeaf)), f.connect(record("m", 3))
		a.send(wire.FrameCheck, nil)
		a.wantEnd(true)
		m.send(wire.FrameCheck, nil)
		m.send(wire.FrameRecord, nil)
		m.wantWelcome()
		m.send(wire.FirstFleetFrame, wire.Want{}.Append(nil))
		m.wantEnd(true)
	})
}

func TestFramesBeyondTheirRateAreDelayed(t *testing.T) {
	for kind, rate := range map[byte]struct {
		burst int
		every time.Duration
	}{
		wire.FrameMsg:        {1024, 2 * time.Millisecond},
		wire.FirstFleetFrame: {1024, 2 * time.Millisecond},
		wire.FrameCheck:      {32, 100 * time.Millisecond},
	} {
		run(t, func(f *fixture) {
			var limits frameLimits
			for range rate.burst {
				f.want("delay within the burst", limits.delay(kind), "0s")
			}
			f.want("delay", limits.delay(kind), rate.every)
		})
	}
	run(t, func(f *fixture) {
		p := f.connect(record("a", 2, asLeaf))
		for range msgRate.Burst + 1 {
			p.Send(wire.FrameMsg, wire.Addressed(f.Key, nil))
		}
		sleep(0)
		f.want("delivered immediately", len(f.delivered.take()), msgRate.Burst)
		sleep(msgRate.Every)
		f.want("delivered later", len(f.delivered.take()), 1)
	})
}

func TestMessagesAreForwardedOnlyWhereTheSenderMayReach(t *testing.T) {
	run(t, func(f *fixture) {
		a, b, m, n := record("a", 2, asLeaf), record("b", 3, asLeaf), record("m", 4), record("n", 5)
		far, failed := record("far", 6), record("failed", 7).With(roster.Failed)
		f.store(m, n, far, failed)
		fromLeaf, toLeaf, fromWatcher, toWatcher := f.join(a), f.join(b), f.connect(m), f.connect(n)
		sendToAll := func(from *peer, size int) (leaf, watcher int, packets []string) {
			for _, to := range []*roster.Record{b, n, far, failed, record("unknown", 8)} {
				from.send(wire.FrameMsg, wire.Addressed(to.Key, make([]byte, size)))
			}
			return len(toLeaf.take(wire.FrameMsg)), len(toWatcher.take(wire.FrameMsg)), f.packets.take()
		}
		f.want("from a leaf", fmt.Sprint(sendToAll(fromLeaf, wire.MaxPacket)), "1 1 [far]")
		f.want("from a watcher", fmt.Sprint(sendToAll(fromWatcher, 1)), "1 0 []")
		f.want("too large", fmt.Sprint(sendToAll(fromLeaf, wire.MaxPacket+1)), "0 0 []")
		f.want("malformed", f.server.Malformed.Load(), 5)

		fromWatcher.send(wire.FrameMsg, wire.Addressed(f.Key, []byte("hello")))
		f.want("delivered", f.delivered.take(), []string{"hello"})
	})
}
