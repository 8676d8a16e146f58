package redial

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

// history is what the model remembers about a target.
type history struct {
	Target
	added time.Time
	dials []dial
}

type dial struct {
	at      time.Time
	outcome Outcome
	err     error
	isReset bool // by RetryForeign
}

func (h *history) last() dial {
	if len(h.dials) == 0 {
		return dial{}
	}
	return h.dials[len(h.dials)-1]
}

func (h *history) age() time.Duration {
	if h.Since.IsZero() {
		return time.Since(h.added)
	}
	return time.Since(h.Since)
}

// isBackingOff reports whether the target is within its backoff, which doubles with each consecutive answer.
func (h *history) isBackingOff(shortest, longest time.Duration) bool {
	var pause time.Duration
	for _, d := range h.dials {
		if d.outcome == Unreachable || d.isReset {
			pause = 0
		} else {
			pause = min(max(2*pause, shortest), longest)
		}
	}
	return time.Since(h.last().at) < pause
}

// priority is a row of the table in the package comment.
type priority int

const (
	ignored priority = iota
	urgent
	recent
	failed
	routine
)

func (h *history) priority(interval time.Duration) priority {
	last := h.last()
	switch {
	case last.outcome == Foreign && (!h.Urgent || time.Since(last.at) <= 10*time.Minute):
		return ignored
	case h.Urgent:
		return urgent
	case last.outcome == Joined && h.isBackingOff(time.Second, 10*time.Minute):
		return routine
	case h.age() < 75*time.Second, h.Failed && h.age() < 10*time.Minute:
		return recent
	case h.Failed && !h.isBackingOff(interval, 4*interval):
		return failed
	}
	return routine
}

// wantsRoutineDial reports whether the target competes for routine dials. Failed seeds do, so that they do not wait
// behind other failures.
func (h *history) wantsRoutineDial(interval time.Duration) bool {
	p := h.priority(interval)
	return p == routine || p == failed && h.Seed
}

func (h *history) mayGetRoutineDial(interval time.Duration) bool {
	longest := 10 * time.Minute
	if h.Failed || h.Seed {
		longest = 4 * interval
	}
	return h.wantsRoutineDial(interval) && !h.isBackingOff(interval, longest)
}

// A machine applies each action to a Set and to its model. The cluster is so small that this node makes every dial
// that members would share.
type machine struct {
	set     Set
	cluster Cluster
	model   map[netip.AddrPort]*history

	nextRoutine time.Time // from the latest round's IdleDelay; zero if there was none
}

const addresses = 4

var (
	anyAddr = rapid.Map(rapid.IntRange(1, addresses), addr)
	anyAge  = rapid.SampledFrom([]time.Duration{
		0, time.Second, 2 * time.Second, 10 * time.Second, 20 * time.Second, 40 * time.Second,
		74 * time.Second, 75 * time.Second, 10 * time.Minute, time.Hour,
	})
)

func (m *machine) update(t *rapid.T) {
	target := Target{
		Addr:   anyAddr.Draw(t, "addr"),
		Name:   rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "name"),
		Seed:   rapid.Bool().Draw(t, "seed"),
		Failed: rapid.Bool().Draw(t, "failed"),
		Urgent: rapid.IntRange(0, 3).Draw(t, "urgent") == 3,
	}
	if rapid.IntRange(0, 3).Draw(t, "hasSince") < 3 {
		target.Since = time.Now().Add(-anyAge.Draw(t, "age"))
	}
	targets := m.targets()
	targets[target.Addr] = target
	m.set.Update(targets)

	h := m.model[target.Addr]
	switch {
	case h == nil,
		target.Since.After(h.Since) && target.Since.After(h.last().at), // it has gone missing again
		h.last().outcome == Foreign && target.Seed && !h.Seed:          // an operator has made it a seed
		h = &history{added: time.Now()}
	case target.Name == "":
		target.Name = h.Name
	}
	h.Target, m.model[target.Addr] = target, h
}

func (m *machine) targets() map[netip.AddrPort]Target {
	targets := make(map[netip.AddrPort]Target)
	for addr, h := range m.model {
		targets[addr] = h.Target
	}
	return targets
}

func (m *machine) remove(t *rapid.T) {
	delete(m.model, anyAddr.Draw(t, "addr"))
	m.set.Update(m.targets())
}

func (m *machine) record(t *rapid.T) {
	addr := anyAddr.Draw(t, "addr")
	for _, outcome := range rapid.SliceOfN(rapid.SampledFrom([]Outcome{Rejected, Joined, Unreachable, Foreign}), 1, 4).Draw(t, "outcomes") {
		d := dial{at: time.Now(), outcome: outcome, err: errors.New("the error of this dial")}
		m.set.Record(addr, d.outcome, d.err)
		if h := m.model[addr]; h != nil {
			h.dials = append(h.dials, d)
		}
	}
}

func (m *machine) retryForeign(*rapid.T) {
	m.set.RetryForeign()
	for _, h := range m.model {
		if last := h.last(); last.outcome == Foreign {
			h.dials = append(h.dials, dial{at: last.at, outcome: Rejected, err: last.err, isReset: true})
		}
	}
}

func (m *machine) wait(t *rapid.T) { time.Sleep(anyAge.Draw(t, "pause")) }

func (m *machine) awaitRoutineDial(*rapid.T) { time.Sleep(time.Until(m.nextRoutine)) }

func (m *machine) where(matches func(*history) bool) []*history {
	return slices.DeleteFunc(slices.Collect(maps.Values(m.model)), func(h *history) bool { return !matches(h) })
}

func (m *machine) with(p priority) []*history {
	return m.where(func(h *history) bool { return h.priority(m.cluster.Interval) == p })
}

func (m *machine) check(t *rapid.T) {
	for number := 1; number <= addresses; number++ {
		var want dial
		if h := m.model[addr(number)]; h != nil {
			want = h.last()
		}
		if tried, err := m.set.Result(addr(number)); !tried.Equal(want.at) || err != want.err {
			t.Fatalf("the result of %v is %v at %v, want %v at %v", addr(number), err, tried, want.err, want.at)
		}
	}
	round := m.set.Next(m.cluster)
	m.checkPace(t, round)
	m.checkRoutineDial(t, round, m.checkFrequentDials(t, round))
}

func (m *machine) checkPace(t *rapid.T, round Round) {
	restarting := m.where(func(h *history) bool { return h.last().outcome != Foreign && h.age() < 75*time.Second })
	if want := len(restarting) > 0; round.Restarting != want {
		t.Fatalf("Restarting is %v, want %v", round.Restarting, want)
	}
	if want := len(slices.Concat(restarting, m.with(urgent), m.with(recent), m.with(failed))) > 0; round.Busy != want {
		t.Fatalf("Busy is %v, want %v", round.Busy, want)
	}
}

// checkFrequentDials checks the dials of urgent, recent and failed targets, and returns the remaining dials.
func (m *machine) checkFrequentDials(t *rapid.T, round Round) []Target {
	budget := 3
	if m.cluster.Nodes == 1 {
		budget = 8
	}
	counts := map[priority]int{urgent: len(m.with(urgent)), recent: min(len(m.with(recent)), budget)}
	counts[failed] = min(len(m.with(failed)), 3, budget-counts[recent])
	dials, seen := round.Dial, make(map[netip.AddrPort]bool)
	for _, target := range dials {
		if h := m.model[target.Addr]; h == nil || target != h.Target || seen[target.Addr] {
			t.Fatalf("dials %+v, want each of %+v at most once", dials, m.targets())
		}
		seen[target.Addr] = true
	}
	for _, p := range []priority{urgent, recent, failed} {
		for range counts[p] {
			if len(dials) == 0 || m.model[dials[0].Addr].priority(m.cluster.Interval) != p {
				t.Fatalf("dials %+v, want these numbers by priority: %v", round.Dial, counts)
			}
			dials = dials[1:]
		}
	}
	return dials
}

func (m *machine) checkRoutineDial(t *rapid.T, round Round, dials []Target) {
	interval := m.cluster.Interval
	waiting := m.where(func(h *history) bool { return h.wantsRoutineDial(interval) })
	ready := m.where(func(h *history) bool { return h.mayGetRoutineDial(interval) })
	if len(dials) > 1 || len(dials) == 1 && !slices.Contains(ready, m.model[dials[0].Addr]) {
		t.Fatalf("the routine dials are %+v, want at most one that is not backing off", dials)
	}
	if len(waiting) == 0 {
		if round.IdleDelay != 0 {
			t.Fatalf("IdleDelay is %v without routine targets, want 0", round.IdleDelay)
		}
		return
	}

	early := time.Until(m.nextRoutine)
	isFailedSeed := func(h *history) bool { return h.priority(interval) == failed } // it may be among the frequent dials
	switch {
	case early > 0:
		if round.IdleDelay != early || len(dials) > 0 {
			t.Fatalf("%v before the routine dial is due: got %+v and IdleDelay %v, want no dial and that same delay", early, dials, round.IdleDelay)
		}
	case early >= -interval:
		if round.IdleDelay != interval || len(dials) == 0 && len(ready) > 0 && !slices.ContainsFunc(ready, isFailedSeed) {
			t.Fatalf("when the routine dial is due: got %+v and IdleDelay %v, want one of %d targets and %v", dials, round.IdleDelay, len(ready), interval)
		}
	default: // a new random phase
		if round.IdleDelay <= 0 || round.IdleDelay > interval || len(dials) > 0 {
			t.Fatalf("after an idle period: got %+v and IdleDelay %v, want no dial and up to %v", dials, round.IdleDelay, interval)
		}
	}
	m.nextRoutine = time.Now().Add(round.IdleDelay)
}

func TestRoundsFollowThePriorityTable(t *testing.T) {
	property.Check(t, 1000, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			m := &machine{
				cluster: Cluster{Nodes: rapid.IntRange(1, 3).Draw(t, "nodes"), Interval: 10 * time.Second},
				model:   make(map[netip.AddrPort]*history),
			}
			for range addresses {
				m.update(t)
			}
			t.Repeat(map[string]func(*rapid.T){
				"update": m.update, "remove": m.remove, "record": m.record, "retryForeign": m.retryForeign,
				"wait": m.wait, "awaitRoutineDial": m.awaitRoutineDial, "": m.check,
			})
		})
	})
}
