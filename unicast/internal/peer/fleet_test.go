package peer

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/net/tcp"
)

// fleetOf10000 is the window that the homes of such a fleet announce.
type fleetOf10000 struct{}

func (fleetOf10000) RedialWindow() time.Duration { return 13 * time.Second }

// retryFor calls a node with a short timeout again and again, as a publisher does, and returns the number of dials.
func (f *fixture) retryFor(d time.Duration, node string) uint64 {
	before := f.pool.Counters.Dials.Load()
	for end := time.Now().Add(d); time.Now().Before(end); sleep(time.Second) {
		f.wantErr("connect", f.connectErr(node, UntilOpen, 5*time.Second), context.DeadlineExceeded)
	}
	return f.pool.Counters.Dials.Load() - before
}

func TestFleetBackoffOutlivesCalls(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.pool.fleet = fleetOf10000{}
		repair := f.partition(f.start("a").host)
		if dials := f.retryFor(2*time.Minute, "a"); dials < 5 || dials > 12 {
			f.Errorf("%d dials in two minutes, want about 8", dials)
		}
		repair()
		f.wantErr("after the repair", f.connectErr("a", UntilOpen, maxFleetPause+DialTimeout), nil)
	})
}

func TestFleetBackoffEndsWithNewsOfThePeer(t *testing.T) {
	for name, news := range map[string]func(f *fixture, entry listing){
		"it restarts": func(f *fixture, _ listing) { f.start("a") },
		"it returns": func(f *fixture, entry listing) {
			f.directory.set("a", listing{err: failedError{}})
			f.directory.set("a", entry)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withPool(t, func(f *fixture) {
				f.pool.fleet = fleetOf10000{}
				repair := f.partition(f.start("a").host)
				for time.Until(f.backoffOf("a").until) < 20*time.Second {
					f.retryFor(time.Second, "a")
				}
				f.wantErr("during the pause", f.connectErr("a", NextDial, time.Second), errNoConnection)
				repair()
				news(f, f.directory.snapshot()["a"])
				f.wantErr("after the news", f.connectErr("a", UntilOpen, time.Second), nil)
			})
		})
	}
}

func (f *fixture) backoffOf(node string) fleetBackoff {
	f.pool.mu.Lock()
	defer f.pool.mu.Unlock()
	return f.pool.peerLocked(node).backoffs[Calls]
}

func TestOverloadIsRarelyAReasonToTryRelays(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.pool.fleet = fleetOf10000{}
		f.start("a")
		l := f.connect(Calls, "a")
		defer l.Release()
		a := &attempt{attempts: &attempts{link: l}, path: l.path}
		for range 2 * failuresPerDoubt {
			l.backOff()
			a.judgeFailure(tcp.ErrOverloaded)
		}
		if doubts := len(f.router.doubts.all()); doubts != 2 {
			f.Errorf("the path was doubted %d times, want 2", doubts)
		}
	})
}

func TestIdleLinkInAFleetIsRarelyChecked(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.pool.fleet = fleetOf10000{}
		r := f.start("a")
		f.connect(Calls, "a").Release()
		sleep(40 * time.Second)
		if pings := f.pool.Counters.Heartbeats.Load(); pings != 1 {
			f.Errorf("%d pings in 40 s, want 1", pings)
		}
		f.partition(r.host)
		l := f.connect(Calls, "a")
		sleep(4 * testHeartbeat)
		f.wantErr("a link in use", l.Err(), errUnresponsive)
	})
}
