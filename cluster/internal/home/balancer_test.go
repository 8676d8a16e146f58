package home

import (
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

const settleTime = 5 * heartbeat

// host makes the records leaves of this home. They share one connection, whose far end it returns.
func (f *fixture) host(leaves ...*roster.Record) *peer {
	p, conn := f.newPeer()
	go conn.Run(control.Handler{})
	f.store(leaves...)
	f.locked(func() {
		for _, r := range leaves {
			f.server.Conns.Leaves[r.Key] = &homeconn.Guest{Conn: conn}
		}
		f.server.Admitted.Publish(&Client{Record: leaves[0]})
	})
	return p
}

func (p *peer) moves() int { return len(p.take(wire.FrameRehome)) }

func (f *fixture) setLoad(hc *homeconn.Home, load int) {
	f.locked(func() {
		for i := range load {
			hc.Alive[fmt.Sprint(i)] = true
		}
	})
}

func TestMovesDoubleWhileTheTargetGainsAndStopNearBalance(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(record("m", 2, asHome))
		target, leaves := f.watch("m"), f.host(manyLeaves(100)...)
		sleep(settleTime - 1)
		f.want("moves while settling", leaves.moves(), 0)
		sleep(1)
		f.want("first request", leaves.take(wire.FrameRehome), [][]byte{wire.Rehome("m")})
		for _, round := range []struct{ load, moves int }{{1, 2}, {3, 4}, {7, 8}, {80, 10}, {85, 7}, {86, 0}} {
			f.setLoad(target, round.load)
			sleep(heartbeat)
			f.want(fmt.Sprint("moves at load ", round.load), leaves.moves(), round.moves)
		}
		sleep(time.Minute)
		f.want("moves once balanced", leaves.moves(), 0)
	})
}

func TestMovesStartOnlyBeyondRandomVariation(t *testing.T) {
	for load, moves := range map[int]int{59: 1, 60: 0} {
		run(t, func(f *fixture) {
			f.store(record("m", 2, asHome))
			f.setLoad(f.watch("m"), load)
			leaves := f.host(manyLeaves(100)...)
			sleep(settleTime)
			f.want(fmt.Sprint("moves at load ", load), leaves.moves(), moves)
		})
	}
}

func TestHomeMovesOnlyItsShareToEachMember(t *testing.T) {
	run(t, func(f *fixture) {
		busy, light := record("busy", 2, asHome), record("light", 3)
		f.store(busy, light)
		leaves := f.host(manyLeaves(100)...)
		f.server.balancer.targets[light.Key] = &moveTarget{asked: 100, load: -1}
		f.server.balancer.moveSome()
		sleep(0)
		f.want("moves", leaves.moves(), 25)
	})
}

func TestHomeWithAnUnknownLoadGetsNoLeaves(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(record("unwatched", 2, asHome), record("unlisted", 3, asHome))
		f.watch("unlisted").Listed = false
		leaves := f.host(manyLeaves(20)...)
		sleep(2 * settleTime)
		f.want("moves", leaves.moves(), 0)
	})
}

func TestTargetThatGainsNothingIsRetriedWithBackoff(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(record("m", 2))
		leaves := f.host(manyLeaves(20)...)
		sleep(settleTime)
		f.want("first round", leaves.moves(), 1)
		sleep(heartbeat + 3750*time.Millisecond - 1)
		f.want("during the backoff", leaves.moves(), 0)
		sleep(1250*time.Millisecond + 1)
		f.want("after the backoff", leaves.moves(), 1)
		sleep(heartbeat + 6*time.Second)
		f.want("during the doubled backoff", leaves.moves(), 0)
		sleep(4 * time.Second)
		f.want("after the doubled backoff", leaves.moves(), 1)
	})
}

func TestOnlyAPossibleNewHomeStartsAComparison(t *testing.T) {
	m := record("m", 2)
	for name, test := range map[string]struct {
		before, after *roster.Record
		isNoted       bool
	}{
		"new member":       {record("x", 3), m, true},
		"recovered member": {failed(m), m, true},
		"promoted leaf":    {updated(m, asLeaf), m, true},
		"updated member":   {m, updated(m), false},
		"failed member":    {record("x", 3), failed(m), false},
		"leaf":             {m, record("a", 3, asLeaf), false},
		"observer":         {m, record("o", 3, asObserver), false},
	} {
		run(t, func(f *fixture) {
			f.store(test.before)
			f.server.balancer.running = true // keeps the signal in the channel
			for i := range minImbalance + 1 {
				f.server.Conns.Leaves[fmt.Sprint(i)] = nil
			}
			f.store(test.after)
			f.want(name, len(f.server.balancer.changed) == 1, test.isNoted)
		})
	}
}

func TestOnlyLiveLeavesWithoutTheTargetAreAsked(t *testing.T) {
	run(t, func(f *fixture) {
		leaves := f.host(
			failed(record("a", 2, asLeaf)), record("b", 3, asLeaf, asObserver), withHomes(record("c", 4, asLeaf), "m"), record("d", 5, asLeaf),
		)
		for range 20 { // each call uses another order
			f.locked(func() { f.server.balancer.askLocked("m", 4) })
			f.want("moves", leaves.moves(), 1)
		}
		f.want("a small home balances", f.server.balancer.running, false)
	})
}

func TestLeavesAreToldTheRedialWindowWhenItDoublesOrHalves(t *testing.T) {
	run(t, func(f *fixture) {
		a, m := f.connect(record("a", 2, asLeaf)), f.connect(record("m", 3))
		for _, step := range []struct {
			leaves int64
			want   string
		}{
			{250, "[]"}, {300, "[600ms]"}, {600, "[]"}, {601, "[1.202s]"}, {1000, "[]"}, {2000, "[4s]"}, {1000, "[]"}, {999, "[1.998s]"}, {1e5, "[30s]"},
		} {
			f.server.balancer.leaves.Store(step.leaves)
			sleep(heartbeat)
			var windows []time.Duration
			for _, body := range a.take(wire.FrameRedialWindow) {
				window, _ := wire.ParseRedialWindow(body)
				windows = append(windows, window)
			}
			f.want(fmt.Sprint(step.leaves, " leaves"), windows, step.want)
		}
		f.want("windows for a watcher", len(m.take(wire.FrameRedialWindow)), 0)
	})
}

func TestFleetIsLargeIfAnyHomeHasMoreThan250Leaves(t *testing.T) {
	run(t, func(f *fixture) {
		wantLarge := func(want bool) {
			f.Helper()
			f.locked(func() { f.want("large", f.server.IsLargeFleetLocked(), want) })
		}
		f.server.balancer.leaves.Store(251)
		wantLarge(true)
		f.server.balancer.leaves.Store(250)
		hc := f.watch("m")
		f.setLoad(hc, 250)
		wantLarge(false)
		f.setLoad(hc, 251)
		wantLarge(true)

		f.becomeLeaf()
		hc = f.watch("m")
		f.setLoad(hc, 251)
		wantLarge(false)
		hc.RedialWindow = time.Second
		wantLarge(true)
	})
}
