package replica

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

var testLineage = raftstore.Lineage{ID: "outbox", Generation: 5}

// healthyView returns the view of a, which leads the healthy servers a, b and c.
func healthyView() *view {
	v := &view{reports: make(map[string]*report), lag: make(map[string]uint64)}
	for _, name := range []string{"a", "b", "c"} {
		v.reports[name] = &report{
			Version: pollVersion, Servers: []string{"a", "b", "c"}, Lineage: testLineage, Voter: raft.ServerID(name + "/1"),
			Members: []raft.Server{{ID: "a/1"}, {ID: "b/1"}, {ID: "c/1"}}, Leader: "a/1", Term: 2, Applied: 10, IsServing: name == "a",
		}
	}
	v.self = v.reports["a"]
	return v
}

// deviations are the ways in which a view can differ from healthyView. Most of them concern the server b.
var deviations = map[string]func(v *view, b *report){
	"no leader": func(v *view, _ *report) {
		for _, r := range v.reports {
			r.Leader, r.IsServing = "", false
		}
	},
	"a is empty":           func(v *view, _ *report) { v.self.IsEmpty = true },
	"a has no store":       func(v *view, _ *report) { v.self.Lineage = raftstore.Lineage{} },
	"a can import":         func(v *view, _ *report) { v.self.CanImport = true },
	"b is down":            func(v *view, _ *report) { delete(v.reports, "b") },
	"b is empty":           func(_ *view, b *report) { b.IsEmpty = true },
	"b has no store":       func(_ *view, b *report) { b.Lineage, b.Voter, b.Members = raftstore.Lineage{}, "", nil },
	"b can import":         func(_ *view, b *report) { b.CanImport = true },
	"b is a single host":   func(_ *view, b *report) { *b = report{Servers: []string{"b"}} },
	"b has stopped":        func(_ *view, b *report) { b.Problem = problem{Text: "a fault", Remedy: "fix b", IsStopped: true} },
	"b lags":               func(v *view, _ *report) { v.lag["b"] = 1 },
	"b has no entries":     func(_ *view, b *report) { b.Applied = 0 },
	"b has no contact":     func(_ *view, b *report) { b.Leader = "" },
	"b has not started":    func(_ *view, b *report) { b.Members = nil },
	"b has a new disk":     func(_ *view, b *report) { b.Voter = "b/2" },
	"b has another list":   func(_ *view, b *report) { b.Servers = []string{"b", "c", "d"} },
	"b has another outbox": func(_ *view, b *report) { b.Lineage.ID = "another" },
	"b is recovered":       func(_ *view, b *report) { b.Lineage.Generation++ },
	"b leads earlier":      func(_ *view, b *report) { b.Leader, b.Term = b.Voter, 1 },
	"b leads later":        func(_ *view, b *report) { b.Leader, b.Term = b.Voter, 3 },
	"b serves":             func(_ *view, b *report) { b.Leader, b.Term, b.IsServing = b.Voter, 3, true },
	"c is down":            func(v *view, _ *report) { delete(v.reports, "c") },
	"c is empty":           func(v *view, _ *report) { v.reports["c"].IsEmpty = true },
}

func viewWith(names ...string) *view {
	v := healthyView()
	for _, name := range names {
		deviations[name](v, v.reports["b"])
	}
	return v
}

// serverSeeing returns the server a, which has the peers' reports of v, but is not running and has no files.
func serverSeeing(v *view) *Server {
	s := &Server{name: "a", cfg: Config{Servers: v.self.Servers}, peers: make(map[string]*peer)}
	s.local = localState{isEmpty: v.self.IsEmpty, canImport: v.self.CanImport}
	for _, name := range v.self.Servers[1:] {
		s.peers[name] = &peer{wasPolled: true, report: v.reports[name], lag: v.lag[name]}
	}
	return s
}

// viewCase is healthyView with some deviations, and the decision that it must lead to.
type viewCase[T comparable] struct {
	want T
	when []string
}

func when[T comparable](want T, deviations ...string) viewCase[T] {
	return viewCase[T]{want, deviations}
}

func checkDecisions[T comparable](t *testing.T, decide func(*view) T, cases ...viewCase[T]) {
	t.Helper()
	for _, c := range cases {
		if got := decide(viewWith(c.when...)); got != c.want {
			t.Errorf("with %q: got %v, want %v", c.when, got, c.want)
		}
	}
}

func TestLeaderIsTheLatestOfThisOutbox(t *testing.T) {
	leaderName := func(v *view) string {
		if r := v.leader(); r != nil {
			return nodeOf(r.Voter)
		}
		return ""
	}
	checkDecisions(t, leaderName,
		when("a"),
		when("", "no leader"),
		when("", "no leader", "b has no store"),
		when("a", "b leads earlier"),
		when("b", "b leads later"),
		when("b", "b leads earlier", "b is recovered"),
		when("a", "b leads later", "b has another outbox"),
		when("b", "b leads later", "b has another outbox", "a is empty"),
	)
}

func TestViewIsCompleteOnceEveryPeerHasBeenPolled(t *testing.T) {
	for name, c := range map[string]struct {
		b                        *peer
		isComplete, isRecovering bool
	}{
		"unknown":    {nil, false, false},
		"not polled": {&peer{}, false, false},
		"down":       {&peer{wasPolled: true}, true, false},
		"recovering": {&peer{wasPolled: true, report: &report{IsRecovering: true}}, true, true},
	} {
		s := serverSeeing(healthyView())
		s.peers["b"] = c.b
		if c.b == nil {
			delete(s.peers, "b")
		}
		if v := s.view(); v.isComplete != c.isComplete || v.isRecovering != c.isRecovering {
			t.Errorf("b is %s: got complete %v and recovering %v, want %v and %v", name, v.isComplete, v.isRecovering, c.isComplete, c.isRecovering)
		}
	}
}

func TestOutboxesConflictOnlyIfBothHaveData(t *testing.T) {
	checkDecisions(t, func(v *view) bool { return v.isForeign(v.reports["b"]) },
		when(false),
		when(true, "b has another outbox"),
		when(false, "b has another outbox", "a is empty"),
		when(false, "b has another outbox", "b is empty"),
		when(false, "a has no store"),
		when(false, "b has no store"),
	)
}

func TestStateOfAServer(t *testing.T) {
	checkDecisions(t, func(v *view) replication.State { return v.stateOf("b") },
		when(replication.Current),
		when(replication.Missing, "b is down"),
		when(replication.Missing, "b is a single host"),
		when(replication.Stopped, "b has stopped"),
		when(replication.Joining, "b has no store"),
		when(replication.Joining, "b is empty"),
		when(replication.Joining, "b has a new disk"),
		when(replication.Lagging, "b lags"),
		when(replication.Lagging, "b has no entries"),
		when(replication.Lagging, "b has no contact"),
		when(replication.Current, "no leader"),
		when(replication.Current, "no leader", "b has not started"),
		when(replication.Joining, "no leader", "b has a new disk"),
	)
}

func TestOutboxIsCreatedOnlyIfNoServerCanHaveOne(t *testing.T) {
	checkDecisions(t, (*view).creator,
		when("a", "a is empty", "b is empty", "c is empty"),
		when("b", "a is empty", "b can import", "c is empty"),
		when("", "a is empty", "c is empty"),
		when("", "a can import", "b can import", "c is empty"),
		when("", "a is empty", "b is down", "c is empty"),
		when("", "a is empty", "b is empty", "b has another list", "c is empty"),
	)
}

func TestJoiningServerWaitsWhileItsOutboxMayExist(t *testing.T) {
	checkDecisions(t,
		func(v *view) bool {
			v.self.IsEmpty, v.self.Leader, v.reports["c"].IsEmpty = true, "", true
			return v.hasSource()
		},
		when(true),
		when(true, "b is down"),
		when(true, "b has no store"),
		when(false, "b is empty"),
		when(false, "b can import"),
		when(false, "b has another outbox"),
		when(true, "b leads later"),
		when(false, "b leads later", "b has another outbox"),
		when(false, "b leads later", "b is recovered"),
	)
}

func TestVoterHasCaughtUpOnceItHasWhatTheLeaderFirstReported(t *testing.T) {
	hasCaughtUp := func(v *view) bool {
		v.self = v.reports["b"]
		return (&voter{id: "b/1"}).hasCaughtUp(v)
	}
	checkDecisions(t, hasCaughtUp, when(true), when(false, "no leader"), when(false, "b lags"), when(false, "b leads later"))

	v, b := healthyView(), &voter{id: "b/1"}
	leader := v.self
	v.self = v.reports["b"]
	for _, step := range []struct {
		leader, own uint64
		want        bool
	}{{20, 19, false}, {30, 20, true}} {
		leader.Applied, v.self.Applied = step.leader, step.own
		if got := b.hasCaughtUp(v); got != step.want {
			t.Errorf("at %d of %d entries: got %v, want %v", step.own, step.leader, got, step.want)
		}
	}
}

func TestIdleTimeIsTheShortestThatAServerOfThisOutboxKnows(t *testing.T) {
	shortestIdle := func(v *view) time.Duration {
		v.self.Idle, v.reports["b"].Idle = time.Hour, time.Second
		return v.shortestIdle()
	}
	checkDecisions(t, shortestIdle, when(time.Second), when(time.Hour, "b has another outbox"), when(time.Hour, "b is recovered"))
}

func TestSuccessorIsTheMostAdvancedVoterWithAFastDisk(t *testing.T) {
	const limit = time.Second
	for _, c := range []struct {
		applied   [2]uint64
		syncTimes [2]time.Duration
		want      raft.ServerID
	}{
		{[2]uint64{8, 9}, [2]time.Duration{limit, limit}, "c/1"},
		{[2]uint64{9, 9}, [2]time.Duration{limit, limit}, "b/1"},
		{[2]uint64{8, 9}, [2]time.Duration{limit, limit + 1}, "b/1"},
		{[2]uint64{8, 9}, [2]time.Duration{limit + 1, limit + 1}, "c/1"},
		{[2]uint64{9, 9}, [2]time.Duration{limit + 1, limit + 1}, "b/1"},
		{[2]uint64{0, 0}, [2]time.Duration{limit, limit}, ""},
	} {
		v := healthyView()
		for i, name := range []string{"b", "c"} {
			v.reports[name].Applied, v.reports[name].SyncTime = c.applied[i], c.syncTimes[i]
		}
		if got := v.successor(limit); got != c.want {
			t.Errorf("with %v entries and the sync times %v: got %q, want %q", c.applied, c.syncTimes, got, c.want)
		}
	}
}

func TestCapacityIsWhatAMajorityCanStore(t *testing.T) {
	capacity := func(v *view) int64 {
		for name, r := range v.reports {
			r.Capacity = map[string]int64{"a": 300, "b": 200, "c": 100}[name]
		}
		return v.capacity()
	}
	checkDecisions(t, capacity,
		when[int64](200),
		when[int64](100, "b is down"),
		when[int64](100, "b has a new disk"),
		when[int64](100, "b has not started"),
		when[int64](300, "b is down", "c is down"),
	)
	if got := healthyView().capacity(); got != unlimited || got < 1<<50 {
		t.Errorf("without reported capacities, got %d, want no limit", got)
	}
}

func TestRecoveryIsRefusedForTheBestReason(t *testing.T) {
	own := raftstore.Position{ID: testLineage.ID, Generation: testLineage.Generation, Term: 2, Index: 10}
	decide := func(prepare func(b, c *report)) func(*view) refusal {
		return func(v *view) refusal {
			prepare(v.reports["b"], v.reports["c"])
			delete(v.reports, "a")
			v.reports["c"].Leader = ""
			var decisions []refusal
			for range 30 { // the order of a map varies
				decisions = append(decisions, *cmp.Or(compareCopies(own, v.reports), new(refusal)))
			}
			if decisions = slices.Compact(decisions); len(decisions) > 1 {
				t.Errorf("got the decisions %v, want always the same", decisions)
			}
			return decisions[0]
		}
	}
	ahead := func(entries uint64) raftstore.Position {
		p := own
		p.Index += entries
		return p
	}
	checkDecisions(t, decide(func(b, c *report) { b.Position, c.Position = own, own }),
		when(refusal{Server: "b"}),
		when(refusal{}, "no leader"),
		when(refusal{}, "b has another outbox"),
	)
	checkDecisions(t, decide(func(b, c *report) { b.Position, c.Position = ahead(1), ahead(2) }),
		when(refusal{Server: "b"}),
		when(refusal{Server: "c", IsAhead: true}, "no leader"),
	)
}
