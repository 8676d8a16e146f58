package leaf

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestAddingAHomeIsAtomic(t *testing.T) {
	for name, compete := range map[string]func(*fixture){
		"against becoming a member": (*fixture).becomeMember,
		"against stopping":          func(f *fixture) { f.Stop() },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.onDial = func() { compete(f) }
				f.want("error", f.join(context.Background(), "a"), "this node is no longer a leaf")
				sleep(0)
				f.wantHomes()
				f.want("closed", f.home("a").closed.Load(), true)
			})
		})
	}
	t.Run("from the check to the HomeList", func(t *testing.T) {
		run(t, func(f *fixture) {
			f.isSlow = true
			hc := &homeconn.Home{Conn: f.serve("a"), Name: "a", Source: f.source}
			f.leaf.Dialer = dialed{f, hc}
			f.ObserveFirstUnlock(func() { _, _ = f.leaf.connect(f.Ctx, nil, f.members["a"].Addr, nil) }, func() {
				f.want("homes", fmt.Sprint(len(f.leaf.uplinks), len(f.leaf.Conns.Homes), f.Roster.SelfLocked().HomeList.Homes), "1 1 [a]")
			})
		})
	})
}

// dialed is a Dialer that returns a prepared connection without taking the roster's lock.
type dialed struct {
	Dialer
	home *homeconn.Home
}

func (d dialed) DialHome(context.Context, *roster.Record, netip.AddrPort, func()) (*homeconn.Home, error) {
	return d.home, nil
}

func TestSigningStoringAndSendingAHomeListAreAtomic(t *testing.T) {
	run(t, func(f *fixture) {
		f.connect("a")
		f.home("a").frames.take()
		before := f.Roster.Self().HomeList
		f.locked(func() { f.certificate = "renewed" })
		f.ObserveFirstUnlock(f.leaf.SendRecord, func() {
			stored := f.Roster.SelfLocked().HomeList
			f.want("number", stored.Number, before.Number+1)
			f.want("seal and certificate", string(stored.Seal)+" "+string(f.leaf.signedWith), "seal renewed")
			f.leaf.uplinks[0].Send(wire.FrameHomeList, []byte("marker")) // follows the frames that are already queued
		})
		sleep(0)
		f.want("sent", f.home("a").take(wire.FrameHomeList), [][]byte{f.Roster.Self().HomeList.Append(nil), []byte("marker")})
	})
}

func TestEveryConnectionStartsWithRecordHomeListAndFollow(t *testing.T) {
	run(t, func(f *fixture) {
		for range 2 {
			f.connect("a")
			var kinds []byte
			for _, frame := range f.home("a").frames.take() {
				kinds = append(kinds, frame.kind)
			}
			f.want("frames", kinds, []byte{wire.FrameWant, wire.FrameSite, wire.FrameRecord, wire.FrameHomeList, wire.FrameFollow})
			f.want("number of the list", f.Roster.Self().HomeList.Number, time.Now().UnixMilli())
			f.home("a").hangUp()
		}
	})
}

func TestLostHomeStaysListedUntilItIsReplaced(t *testing.T) {
	run(t, func(f *fixture) {
		f.connect("b")
		f.connect("a")
		f.home("a").hangUp()
		f.wantHomeList("a", "b")
		f.connect("c")
		f.wantHomeList("b", "c")
		f.connect("d")
		f.home("b").hangUp()
		f.wantHomeList("c", "d")
		f.want("calls", f.calls.take(), "[]")
	})
}

func TestListThatCannotBeSignedIsNotStored(t *testing.T) {
	run(t, func(f *fixture) {
		f.connect("a")
		f.locked(func() { f.sealErr = io.EOF })
		f.connect("b")
		f.wantHomeList("a")
	})
}

func TestLeafWithoutHomesSignsNoList(t *testing.T) {
	run(t, func(f *fixture) {
		f.certificate = "renewed"
		f.leaf.SendRecord()
		f.want("number", f.Roster.Self().HomeList.Number, 0)
	})
}

func TestNewConnectionReplacesTheLateOneToTheSameHome(t *testing.T) {
	run(t, func(f *fixture) {
		f.connect("a")
		f.connect("b")
		old := f.home("a")
		old.isFrozen.Store(true)
		sleep(3 * time.Second)
		f.connect("a")
		f.wantHomes("a", "b")
		f.want("the old connection is closed", old.closed.Load(), true)
		f.want("calls", f.calls.take(), "[]")
	})
}

func TestOldestHomeIsDroppedWhenTheListIsFull(t *testing.T) {
	run(t, func(f *fixture) {
		for i := range wire.MaxHomes + 1 {
			name := fmt.Sprint("h", i)
			f.leaf.Dialer = dialed{f, &homeconn.Home{Conn: f.serve(name), Name: name, Source: f.source}}
			f.connect("a")
		}
		f.wantHomes("h1", "h2", "h3", "h4", "h5", "h6", "h7", "h8")
	})
}

func TestSilentHomeClosesTheConnectionsThatItRelays(t *testing.T) {
	run(t, func(f *fixture) {
		f.connect("a")
		f.home("a").isFrozen.Store(true)
		sleep(5 * time.Second)
		f.wantHomes()
		f.want("calls", f.calls.take(), "[CloseRelayedBy a]")
	})
}

func TestLosingAHomeThatSentNoListResetsBackoffsButNotEagerness(t *testing.T) {
	run(t, func(f *fixture) {
		f.isSlow = true
		f.connect("a")
		state := &dialState{failures: 5, next: time.Now().Add(time.Hour)}
		f.locked(func() { f.leaf.tried["b"] = state })
		f.home("a").hangUp()
		f.want("backoff", fmt.Sprint(state.failures, time.Until(state.next)), "0 1s")
		f.want("eager", !f.leaf.eagerUntil.IsZero(), false)
	})
}

func TestMoveIsDetectedFromTheSourceOfANewConnection(t *testing.T) {
	newRouter, newHost := source("192.168.1.2", "203.0.113.2"), source("192.168.9.9", "203.0.113.1")
	for name, test := range map[string]struct {
		first, second homeconn.Source
		home          string
		isOnline      bool
		isMove        bool
	}{
		"same source":                 {newRouter, newRouter, "a", true, false},
		"new router address":          {newHost, source("192.168.9.9", "203.0.113.2"), "a", true, true},
		"new host address":            {newRouter, newHost, "a", true, true},
		"unknown public address":      {newRouter, source("192.168.1.2", ""), "a", true, false},
		"other family":                {newRouter, source("2001:db8::2", ""), "a", true, false},
		"other family, address gone":  {newHost, source("2001:db8::2", ""), "a", true, true},
		"new home while online":       {newRouter, newHost, "c", true, false},
		"new home while offline":      {newRouter, newHost, "c", false, true},
		"new home from the same site": {newRouter, newRouter, "c", false, false},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.source = test.first
				f.connect("a")
				f.connect("b")
				f.home("a").hangUp()
				if !test.isOnline {
					f.home("b").hangUp()
				}
				moved := f.leaf.NextMove()
				f.source = test.second
				f.connect(test.home)
				f.want("moved", isClosed(moved), test.isMove)
				f.want("announced", len(f.calls.take()) == 1, test.isMove)
				f.want("counted in the HomeList", f.Roster.Self().HomeList.Moves == 1, test.isMove)
				f.want("the other home is closed", f.home("b").closed.Load(), test.isMove || !test.isOnline)
				if test.isMove {
					f.connect("b")
					f.want("moves after the other home returned", f.Moves(), 1)
				}
			})
		})
	}
}

func TestRecordIsSentOnlyWhenItHasChanged(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.home("a").frames.take()
		f.leaf.SendRecord()
		sleep(0)
		f.want("frames", len(f.home("a").frames.take()), 0)
		next := parttest.Signed(f.Roster.Self().Metadata, 2)
		f.store(next)
		f.leaf.SendRecord()
		sleep(0)
		f.want("records", f.home("a").take(wire.FrameRecord), [][]byte{next.Raw})
	})
}

func TestGoodbyeWaitsUntilAHomeCloses(t *testing.T) {
	sayGoodbye := func(f *fixture, timeout time.Duration) string {
		ctx, cancel := context.WithTimeout(f.Ctx, timeout)
		defer cancel()
		begun := time.Now()
		return fmt.Sprint(f.leaf.SayGoodbye(ctx, time.Second), " after ", time.Since(begun))
	}
	run(t, func(f *fixture) {
		f.want("without a home", sayGoodbye(f, time.Hour), "true after 0s")
		f.connect("a")
		f.want("unacknowledged", sayGoodbye(f, time.Hour), "true after 1s")
		f.want("cancelled", sayGoodbye(f, 0), "false after 0s")
		time.AfterFunc(time.Millisecond, f.home("a").Close)
		f.want("acknowledged", sayGoodbye(f, time.Hour), "true after 1ms")
	})
	run(t, func(f *fixture) {
		f.connect("a")
		f.want("observer", sayGoodbye(f, time.Hour), "true after 1s")
		f.want("cancelled observer", sayGoodbye(f, 0), "true after 0s")
	}, observer)
}
