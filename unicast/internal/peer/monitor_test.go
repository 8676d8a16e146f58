package peer

import (
	"strconv"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

func TestUnresponsivePeerLosesAllLinksUntilItReturns(t *testing.T) {
	withPool(t, func(f *fixture) {
		r := f.start("a")
		for range 2 { // the monitor must start again after the first outage
			calls, pushes := f.connect(Calls, "a"), f.connect(Pushes, "a")
			if state := f.pool.Usage().Peers[0]; !state.Unresponsive.IsZero() {
				f.Errorf("a connected peer is reported as %+v", state)
			}
			repair := f.partition(r.host)
			sleep(2 * testHeartbeat)
			f.wantErr("after two heartbeats", calls.Err(), nil)
			sleep(2 * testHeartbeat)
			f.wantErr("link for calls", calls.Err(), errUnresponsive)
			f.wantErr("link for pushes", pushes.Err(), errUnresponsive)
			repair()
		}
		if reports := f.router.suspected.all(); len(reports) != 2 {
			f.Errorf("the router got the reports %q, want one for each outage", reports)
		}
	})
}

func TestSilentLinkToALivePeerIsReplaced(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.start("a")
		l := f.connect(Calls, "a")
		f.router.sender.LoseStreams()
		sleep(3 * testHeartbeat)
		f.wantErr("silent link", l.Err(), errUnresponsive)
		f.wantErr("call on a new link", <-f.call(f.connect(Calls, "a"), 0), nil)
		if f.pool.Counters.Unresponsive.Load() != 0 {
			f.Error("the peer was declared unresponsive")
		}
	})
}

func TestSlowTransferIsNotMistakenForSilence(t *testing.T) {
	withPool(t, func(f *fixture) {
		r := f.start("a")
		l := f.connect(Calls, "a")
		f.degrade(r.host, simnet.Fault{Rate: 200_000, Buffer: 500 * time.Millisecond})
		result := f.call(l, 512<<10)
		sleep(10 * testHeartbeat)
		if !f.pool.IsFull("a") || time.Since(f.pool.LastProgress("a")) > testHeartbeat {
			f.Errorf("got progress %+v, want the link reported as full and progressing", l.Progress())
		}
		f.wantErr("call", <-result, nil)
	})
}

func TestSuspectPingsAfterAShortCallAndRetiresAfterALongOne(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.start("a")
		l := f.connect(Calls, "a")
		l.Suspect(suspectTime / 2)
		sleep(time.Second)
		if l.IsRetired() {
			f.Error("a short call retired a link that responds")
		}
		l.Suspect(suspectTime)
		if !l.IsRetired() {
			f.Error("a long call did not retire the link")
		}
		f.wantErr("call in flight", <-f.call(l, 0), nil)
	})
}

func TestSuspectRetiresARelayedLinkOnlyIfAPingFails(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.router.needsRelay.Store(true)
		r := f.start("a")
		l := f.connect(Calls, "a")
		l.Suspect(suspectTime)
		sleep(2 * suspectTime)
		if l.IsRetired() {
			f.Error("a link that responds was retired")
		}
		f.partition(r.host)
		l.Suspect(suspectTime)
		sleep(2 * suspectTime)
		if !l.IsRetired() {
			f.Error("a silent link was not retired")
		}
	})
}

func TestLivenessChecksDoNotEvictConnections(t *testing.T) {
	withPool(t, func(f *fixture) {
		for i := range testConnections {
			f.start(strconv.Itoa(i))
			f.push(strconv.Itoa(i), 0, "x")
		}
		sleep(10 * testHeartbeat)
		if dials := f.pool.Counters.Dials.Load(); dials != testConnections || f.pool.Usage().Connections != testConnections {
			f.Errorf("got %d dials and usage %+v, want %d dials and connections", dials, f.pool.Usage(), testConnections)
		}
	})
}
