package peer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/sp"
)

// fleetOf10000 reports the redial window that the homes of a 10,000-node fleet announce.
type fleetOf10000 struct {
	isCutOff *atomic.Bool // nil if the homes always answer
}

func (fleetOf10000) RedialWindow() time.Duration { return 13 * time.Second }

func (f fleetOf10000) CheckUplink() bool { return f.isCutOff == nil || !f.isCutOff.Load() }

// retryFor repeatedly connects to a node with a short timeout, as a publisher does, and returns the number of dials.
func (f *fixture) retryFor(d time.Duration, node string) uint64 {
	before := f.pool.Counters.Dials.Load()
	for end := time.Now().Add(d); time.Now().Before(end); sleep(time.Second) {
		f.wantErr("connect", f.connectErr(node, UntilOpen, 5*time.Second), context.DeadlineExceeded)
	}
	return f.pool.Counters.Dials.Load() - before
}

// startBusy lists a node whose host accepts connections but does not start a handshake until serve is called.
func (f *fixture) startBusy(name string) (serve func()) {
	host := f.startHost()
	entry := listing{host: host.Addr(), instance: uint64(f.instances)}
	mute, err := host.Listen(entry.endpoint(ServiceCalls).HostPort())
	f.wantErr("listen", err, nil)
	f.Cleanup(func() { mute.Close() })
	f.directory.set(name, entry)
	return func() {
		mute.Close()
		calls, err := sp.ListenReplier(entry.endpoint(ServiceCalls).URL, new(receiver).handleCall, socketConfig(host))
		f.wantErr("listen", err, nil)
		f.Cleanup(func() { calls.Close() })
	}
}

func TestFleetBackoffOutlivesCalls(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.directory.fleet.Store(&fleetOf10000{})
		serve := f.startBusy("a")
		if dials := f.retryFor(2*time.Minute, "a"); dials < 5 || dials > 12 {
			f.Errorf("%d dials in two minutes, want about 8", dials)
		}
		serve()
		f.wantErr("after the overload", f.connectErr("a", UntilOpen, maxFleetDelay+DialTimeout), nil)
	})
}

func TestFleetBackoffContinuesWhenThePeerDropsConnections(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.directory.fleet.Store(&fleetOf10000{})
		f.startBusy("a")
		f.retryFor(time.Second, "a")
		f.partition(f.router.sender)
		if dials := f.retryFor(2*time.Minute, "a"); dials > 12 {
			f.Errorf("%d dials in two minutes, want about 6", dials)
		}
	})
}

func TestSilenceStartsTheFleetBackoff(t *testing.T) {
	for name, isRelayAnswering := range map[string]bool{"a home answers": false, "only a relay answers": true} {
		t.Run(name, func(t *testing.T) {
			withPool(t, func(f *fixture) {
				var isCutOff atomic.Bool
				isCutOff.Store(isRelayAnswering)
				f.directory.fleet.Store(&fleetOf10000{&isCutOff})
				f.router.hasNoRoute.Store(isRelayAnswering)
				f.partition(f.start("a").host)
				if dials := f.retryFor(2*time.Minute, "a"); dials > 12 {
					f.Errorf("%d dials in two minutes, want about 8", dials)
				}
			})
		})
	}
}

func TestFleetBackoffLetsASlowDialFinish(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.directory.fleet.Store(&fleetOf10000{})
		f.pool.NoRelays = true
		f.degrade(f.start("a").host, simnet.Fault{Latency: 1200 * time.Millisecond})
		f.wantErr("connect", f.connectErr("a", UntilOpen, 10*time.Second), nil)
	})
}

func TestSmallClusterKeepsRedialing(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.router.hasNoRoute.Store(true)
		repair := f.partition(f.start("a").host)
		f.retryFor(2*time.Minute, "a")
		repair()
		f.wantErr("after the repair", f.connectErr("a", UntilOpen, time.Second), nil)
	})
}

func TestLostUplinkCausesNoLastingFleetBackoff(t *testing.T) {
	withPool(t, func(f *fixture) {
		var isCutOff atomic.Bool
		f.directory.fleet.Store(&fleetOf10000{&isCutOff})
		repair := f.partition(f.start("a").host)
		time.AfterFunc(3*time.Second, func() { isCutOff.Store(true) }) // the first failure precedes the missed heartbeat
		f.retryFor(2*time.Minute, "a")
		if b := f.scheduleOf("a"); b.isOverloaded {
			f.Errorf("got backoff %+v, want it not marked as overloaded", b)
		}
		repair()
		f.wantErr("after the repair", f.connectErr("a", UntilOpen, time.Second), nil)
	})
}

func TestFleetBackoffEndsEarly(t *testing.T) {
	for name, event := range map[string]func(f *fixture, entry listing){
		"the peer restarts": func(f *fixture, _ listing) { f.start("a") },
		"the peer returns": func(f *fixture, entry listing) {
			f.directory.set("a", listing{err: failedError{}})
			f.directory.set("a", entry)
		},
		"the sender shuts down": func(f *fixture, _ listing) { f.pool.BeginShutdown() },
	} {
		t.Run(name, func(t *testing.T) {
			withPool(t, func(f *fixture) {
				f.directory.fleet.Store(&fleetOf10000{})
				serve := f.startBusy("a")
				for range 100 {
					if time.Until(f.scheduleOf("a").next) < 20*time.Second {
						f.retryFor(time.Second, "a")
					}
				}
				serve()
				if begun := time.Now(); f.connectErr("a", NextDial, time.Second) == nil || time.Since(begun) > 0 {
					f.Fatal("Connect with NextDial did not fail immediately during the backoff")
				}
				waiting := make(chan error, 1)
				go func() { waiting <- f.connectErr("a", UntilOpen, 2*redialMax) }()
				sleep(time.Millisecond)
				event(f, f.directory.snapshot()["a"])
				if err := <-waiting; !NodeFailed(err) {
					f.wantErr("a waiting caller", err, nil)
				}
				f.wantErr("a new caller", f.connectErr("a", UntilOpen, time.Second), nil)
			})
		})
	}
}

func (f *fixture) scheduleOf(node string) schedule {
	f.pool.mu.Lock()
	defer f.pool.mu.Unlock()
	return f.pool.peerLocked(node).schedules[Calls]
}

func TestOverloadIsRarelyAReasonToTryRelays(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.directory.fleet.Store(&fleetOf10000{})
		f.start("a")
		l := f.connect(Calls, "a")
		defer l.Release()
		a := &attempt{attempts: &attempts{link: l}, path: l.path}
		for range 2 * failuresPerRelayTry {
			l.postpone(time.Now(), true)
			a.reportFailure(tcp.ErrOverloaded)
		}
		if reports := len(f.router.suspected.all()); reports != 2 {
			f.Errorf("the path was reported as suspect %d times, want 2", reports)
		}
	})
}

func TestIdleLinkInAFleetIsRarelyChecked(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.directory.fleet.Store(&fleetOf10000{})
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

func TestOverloadedPeerIsNotUnresponsive(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.directory.fleet.Store(&fleetOf10000{})
		f.start("a")
		l := f.connect(Calls, "a")
		f.router.isOverloaded.Store(true)
		f.router.sender.LoseStreams()
		sleep(3*testHeartbeat + testHeartbeat/2)
		f.wantErr("the link", l.Err(), nil)
	})
}

func TestShutdownKeepsBackoffShortForOverloadedPeer(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.directory.fleet.Store(&fleetOf10000{})
		f.start("a")
		l := f.connect(Calls, "a")
		defer l.Release()
		f.pool.BeginShutdown()
		for range 8 {
			l.postpone(time.Now(), true)
			if delay := time.Until(l.schedule().next); delay <= 0 || delay > 2*redialMax {
				f.Fatalf("the next dial is in %v, want up to %v", delay, 2*redialMax)
			}
		}
	})
}

func TestStalledMemberOfAFleetKeepsItsLink(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.directory.fleet.Store(&fleetOf10000{})
		r := f.start("a")
		l := f.connect(Calls, "a")
		r.host.Stall(15 * time.Second)
		sleep(10 * time.Second)
		l.Suspect(10 * time.Second)
		sleep(10 * time.Second)
		if f.connect(Calls, "a") != l || len(f.router.suspected.all()) > 0 {
			f.Fatalf("a short stall has replaced the link: %v", l.Err())
		}
		r.host.Stall(time.Minute)
		sleep(2*f.directory.RedialWindow() + 4*testHeartbeat)
		f.wantErr("after a long stall", l.Err(), errUnresponsive)
		sleep(time.Minute)
	})
}

func TestOnlyLostDataRetiresLinkToStalledMember(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.directory.fleet.Store(&fleetOf10000{})
		r := f.start("a")
		f.degrade(r.host, simnet.Fault{Latency: 20 * time.Millisecond})
		l := f.connect(Calls, "a")
		go r.host.Stall(5 * time.Second)
		sleep(time.Second)
		_ = l.ping(l.ctx, time.Millisecond)
		if l.Suspect(time.Second); l.IsRetired() {
			f.Error("data in flight has retired the link")
		}
		f.partition(r.host)
		_ = l.ping(l.ctx, time.Second)
		if l.Suspect(time.Second); !l.IsRetired() {
			f.Error("lost data has not retired the link")
		}
		sleep(5 * time.Second)
	})
}
