package home

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
)

func TestAdmissionIsAtomic(t *testing.T) {
	for name, compete := range map[string]func(*fixture){
		"against becoming a leaf": (*fixture).becomeLeaf,
		"against stopping":        func(f *fixture) { f.Stop() },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.onAnnounce = func() { compete(f) } // runs after the first check of the role
				f.connect(record("a", 2, asLeaf)).wantRefusal(wire.RefusedTemporarily, "the node is leaving")
			})
		})
	}
	t.Run("from the check to the event", func(t *testing.T) {
		run(t, func(f *fixture) {
			c, published := f.client(record("m", 2)), false
			f.server.Admitted.Subscribe(func(*Client) { published = true })
			f.ObserveFirstUnlock(func() { f.server.admitClient(c, nil) }, func() {
				f.want("registered and published", f.server.watchers[c.Record.Key] == c && published, true)
			})
		})
	})
}

func TestRetireAndAdmissionAreAtomic(t *testing.T) {
	t.Run("Retire during an admission", func(t *testing.T) {
		run(t, func(f *fixture) {
			f.onAnnounce = f.server.Retire // the node is a home, and the leaf is not registered yet
			f.connect(record("a", 2, asLeaf)).wantWelcome()
			f.want("is a home", f.Roster.Self().Home, true)
		})
	})
	t.Run("reading the flag postpones Retire", func(t *testing.T) {
		run(t, func(f *fixture) {
			f.store(updated(f.Roster.Self(), asHome))
			c := f.client(record("a", 2, asLeaf))
			f.ObserveFirstUnlock(func() { f.server.admitClient(c, nil) }, func() {
				f.want("had leaves", f.server.HadLeavesLocked(homeLinger), true)
			})
		})
	})
	t.Run("Retire checks and clears together", func(t *testing.T) {
		run(t, func(f *fixture) {
			f.store(updated(f.Roster.Self(), asHome))
			f.ObserveFirstUnlock(f.server.Retire, func() { f.want("is a home", f.Roster.SelfLocked().Home, false) })
		})
	})
}

func TestFirstLeafMakesTheNodeAHome(t *testing.T) {
	run(t, func(f *fixture) {
		announced := 0
		f.onAnnounce = func() { announced++ }
		f.connect(record("m", 2)).wantWelcome()
		f.want("is a home for a watcher", f.Roster.Self().Home, false)

		f.fitErr = errors.New("the record is too large")
		f.connect(record("a", 3, asLeaf)).wantRefusal(wire.RefusedTemporarily, "too large")
		f.want("announcements after a failure", announced, 0)

		f.fitErr = nil
		f.connect(record("a", 3, asLeaf)).wantWelcome()
		f.connect(record("b", 4, asLeaf)).wantWelcome()
		f.want("is a home", f.Roster.Self().Home, true)
		f.want("announcements", announced, 1)
		f.want("refused", f.server.Refused.Load(), 1)
	})
}

func TestHomeRetiresTenMinutesAfterItsLastLeaf(t *testing.T) {
	run(t, func(f *fixture) {
		wantHome := func(want bool) {
			f.Helper()
			f.locked(func() { f.want("had leaves", f.server.HadLeavesLocked(10*time.Minute), want) })
			f.server.Retire()
			f.want("is a home", f.Roster.Self().Home, want)
		}
		wantHome(false)
		f.want("stamp of a node that never was a home", f.Roster.Self().Stamp, 1)
		a := f.connect(record("a", 2, asLeaf))
		sleep(11 * time.Minute)
		wantHome(true)
		a.hangUp()
		sleep(10*time.Minute - 1)
		wantHome(true)
		sleep(1)
		wantHome(false)
	})
}

func TestHomeStaysWhileAllLeavesAreDown(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(updated(f.Roster.Self(), asHome), record("a", 2, asLeaf).With(roster.Failed))
		f.server.Retire()
		f.want("is a home", f.Roster.Self().Home, true)
		f.store(record("b", 3, asLeaf))
		f.server.Retire()
		f.want("is a home while another has a leaf", f.Roster.Self().Home, false)
	})
}

func TestBecomingALeafDisconnectsAndRefusesClients(t *testing.T) {
	run(t, func(f *fixture) {
		a, m := f.connect(record("a", 2, asLeaf)), f.connect(record("m", 3))
		f.becomeLeaf()
		f.connect(record("b", 4, asLeaf)).wantRefusal(wire.RefusedPermanently, "is a leaf")
		f.want("closed", a.closed.Load() && m.closed.Load(), true)
	})
}

func TestConnectionsOfOneNameAreLimited(t *testing.T) {
	for name, test := range map[string]struct {
		options []option
		limit   int
	}{
		"leaf":           {[]option{asLeaf}, 4},
		"member":         {nil, 4},
		"observing leaf": {[]option{asLeaf, asObserver}, 64},
		"observer":       {[]option{asObserver}, 512},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				clients := make([]*Client, test.limit)
				for i := range clients {
					clients[i] = f.client(record("a", 2+i, test.options...))
					f.want("refusal", f.server.admitClient(clients[i], nil), nil)
				}
				sleep(2 * time.Second) // for the rate limit
				extra := record("a", 1000, test.options...)
				f.connect(extra).wantRefusal(wire.RefusedTemporarily, roster.ErrInstances.Error())
				f.connect(record("b", 1001, test.options...)).wantWelcome()
				f.server.dropClient(clients[0])
				f.connect(extra).wantWelcome()
				f.connect(record("a", 1002, test.options...)).wantRefusal(wire.RefusedTemporarily, roster.ErrInstances.Error())
			})
		})
	}
}

func TestLeavesAndWatchersHaveSeparateLimits(t *testing.T) {
	run(t, func(f *fixture) {
		f.server.MaxLeaves, f.server.MaxMembers = 2, 1
		f.connect(record("m", 2)).wantWelcome()
		f.connect(record("n", 3)).wantRefusal(wire.RefusedTemporarily, "limit of 1 watching members")
		f.connect(record("a", 4, asLeaf)).wantWelcome()
		f.connect(record("b", 5, asLeaf)).wantWelcome()
		f.connect(record("c", 6, asLeaf)).wantRefusal(wire.RefusedTemporarily, "limit of 2 leaves")
	})
}

func TestReconnectingLeafKeepsItsSlotAndStaysAlive(t *testing.T) {
	run(t, func(f *fixture) {
		f.server.MaxLeaves = 1
		a := record("a", 2, asLeaf)
		first := f.join(a)
		second := f.connect(a)
		second.wantWelcome()
		f.want("the first connection is closed", first.closed.Load(), true)
		sleep(time.Minute)
		f.want("status", f.Roster.Record(a.Key).Status, roster.Alive)

		second.hangUp()
		f.locked(func() { f.want("remaining state", len(f.server.byName)+len(f.server.Conns.Leaves), 0) })
		sleep(2 * heartbeat)
		f.want("status after the grace period", f.Roster.Record(a.Key).Status, roster.Failed)
	})
}

func TestHellosAreRateLimitedOnlyForLeaves(t *testing.T) {
	run(t, func(f *fixture) {
		a, m := record("a", 2, asLeaf), record("m", 3)
		for range roster.InstanceRate.Burst {
			f.connect(a).wantWelcome()
			f.connect(m).wantWelcome()
		}
		f.connect(a).wantRefusal(wire.RefusedTemporarily, "too many connection attempts")
		f.connect(m).wantWelcome()
		f.connect(record("b", 4, asLeaf)).wantWelcome()
	})
}

func TestStaleLeafGetsTheCurrentRecordOfItsName(t *testing.T) {
	run(t, func(f *fixture) {
		current := record("a", 5, asLeaf)
		f.store(current)
		stale := record("a", 4, asLeaf)
		f.want("records", f.connect(stale).take(wire.FrameRecord), [][]byte{current.Raw})
		f.connect(stale).wantRefusal(wire.RefusedTemporarily, roster.ErrStale.Error())
		f.connect(record("a", 3)).wantWelcome() // memberlist judges members
		f.store(stale)
		f.connect(stale).wantWelcome() // the instance is already listed
	})
}

func TestInstanceThatLeftIsRefused(t *testing.T) {
	run(t, func(f *fixture) {
		a := record("a", 2, asLeaf)
		f.join(a).send(wire.FrameRecord, updated(a, leaving).Raw)
		f.connect(a).wantRefusal(wire.RefusedTemporarily, roster.ErrDeparted.Error())
		f.want("frames", f.connect(a).kinds(), []byte{wire.FrameRefusal})
	})
}

func TestNodeThatThePolicyExcludesIsNoHome(t *testing.T) {
	run(t, func(f *fixture) {
		f.Reject("home", errors.New("excluded"))
		f.connect(record("a", 2, asLeaf)).wantRefusal(wire.RefusedPermanently, "policy")
		f.want("is a home", f.Roster.Self().Home, false)
	})
}

func TestOnlyTemporaryRefusalsOfARunningNodeAreLogged(t *testing.T) {
	run(t, func(f *fixture) {
		wantLogged := func(want bool) {
			f.Helper()
			var out strings.Builder
			f.server.Quiet = ratelog.NewLimited(slog.New(slog.NewTextHandler(&out, nil)), 1, time.Second)
			f.connect(record("a", 2, asLeaf))
			f.want("logged", out.Len() > 0, want)
		}
		f.server.MaxLeaves = 0
		wantLogged(true)
		f.Reject("home", errors.New("excluded"))
		wantLogged(false)
		f.Reject("home", nil)
		f.Stop()
		wantLogged(false)
	})
}
