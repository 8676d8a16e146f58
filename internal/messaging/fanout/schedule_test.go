package fanout

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

const never = 1000 * time.Hour

// scenario is a Plan together with the behavior of its nodes.
type scenario struct {
	Plan
	deadline  time.Duration
	isWatched bool
	nodes     map[string]behavior
}

type behavior struct {
	takes   time.Duration
	err     error
	lingers time.Duration // how long the work continues after a timeout
	endErr  error         // result of Watcher.AwaitEnd
}

var anyScenario = rapid.Custom(func(t *rapid.T) scenario {
	seconds := func(label string, values ...time.Duration) time.Duration {
		return rapid.SampledFrom(values).Draw(t, label) * time.Second
	}
	s := scenario{nodes: make(map[string]behavior), isWatched: rapid.Bool().Draw(t, "isWatched"),
		Parallel: rapid.IntRange(1, 3).Draw(t, "parallel")}
	s.FailFast, s.MeetDeadline = rapid.Bool().Draw(t, "failFast"), rapid.Bool().Draw(t, "meetDeadline")
	s.Timeout = seconds("timeout", 0, 4)
	// The fractions of a second keep different kinds of events apart, because simultaneous events have no fixed order.
	s.deadline = rapid.SampledFrom([]time.Duration{never, 6100 * time.Millisecond, 14300 * time.Millisecond}).Draw(t, "deadline")
	for i := range rapid.IntRange(0, 7).Draw(t, "nodes") {
		name := fmt.Sprint("node", i)
		s.Nodes = append(s.Nodes, name)
		s.nodes[name] = behavior{
			takes:   seconds("takes", 60, 1, 3) + time.Microsecond<<i,
			err:     rapid.SampledFrom([]error{nil, nil, errBroken}).Draw(t, "err"),
			lingers: seconds("lingers", 1, 5) + time.Nanosecond<<i,
			endErr:  rapid.SampledFrom([]error{nil, nil, errBroken}).Draw(t, "endErr"),
		}
	}
	s.Unreached = make(map[string]error)
	for i := range rapid.SampledFrom([]int{0, 0, 1, 2}).Draw(t, "unreached") {
		s.Unreached[fmt.Sprint("down", i)] = errBroken
	}
	return s
})

// outcome is what happened to one node. Times count from the start of the run.
type outcome struct {
	started, reported time.Duration
	err               error
}

// A slot is occupied by a running call, or by a timed-out call that is being watched.
type slot struct {
	node      string
	until     time.Duration
	isWatched bool
}

// simulation computes the outcomes of a scenario by stepping from event to event.
type simulation struct {
	scenario
	now       time.Duration
	waiting   []string
	slots     []slot
	isStopped bool
	outcomes  map[string]outcome
}

func (s *simulation) hasMore() bool { return len(s.waiting) > 0 && !s.isStopped && s.now < s.deadline }

// latestStart returns when the next node starts even without a free slot.
func (s *simulation) latestStart() time.Duration {
	if !s.MeetDeadline || s.deadline == never || !s.hasMore() {
		return never
	}
	batches := len(slices.Collect(slices.Chunk(s.Nodes, s.Parallel)))
	batch := (len(s.Nodes) - len(s.waiting)) / s.Parallel
	return s.deadline / time.Duration(batches) * time.Duration(batch)
}

func (s *simulation) startNext() {
	node := s.waiting[0]
	s.waiting = s.waiting[1:]
	limit := s.deadline
	if s.Timeout > 0 {
		limit = min(limit, s.now+s.Timeout)
	}
	o := outcome{started: s.now, reported: s.now + s.nodes[node].takes, err: s.nodes[node].err}
	if o.reported > limit {
		o.reported, o.err = limit, context.DeadlineExceeded
	}
	s.outcomes[node] = o
	s.slots = append(s.slots, slot{node: node, until: o.reported})
}

// release frees the slots that are due, or keeps them to watch a timed-out call.
func (s *simulation) release() {
	var kept []slot
	for _, held := range s.slots {
		b, err := s.nodes[held.node], s.outcomes[held.node].err
		switch {
		case held.until > s.now:
			kept = append(kept, held)
		case held.isWatched:
			s.isStopped = s.isStopped || b.endErr != nil
		case err != nil && s.FailFast:
			s.isStopped = true
		case err == context.DeadlineExceeded && s.isWatched:
			kept = append(kept, slot{held.node, min(s.now+b.lingers, s.deadline), true})
		}
	}
	s.slots = kept
}

func simulate(sc scenario) map[string]outcome {
	s := &simulation{scenario: sc, waiting: sc.Nodes, outcomes: make(map[string]outcome)}
	for node, err := range s.Unreached {
		s.outcomes[node] = outcome{started: never, err: err}
		s.isStopped = s.FailFast
	}
	for {
		for s.hasMore() && (len(s.slots) < s.Parallel || s.now >= s.latestStart()) {
			s.startNext()
		}
		if !s.hasMore() && !slices.ContainsFunc(s.slots, func(held slot) bool { return !held.isWatched }) {
			break
		}
		next := s.latestStart()
		for _, held := range s.slots {
			next = min(next, held.until)
		}
		s.now = next
		s.release()
	}
	for _, node := range s.waiting {
		s.outcomes[node] = outcome{started: never, reported: s.now, err: ErrSkipped}
	}
	return s.outcomes
}

// play runs a scenario in simulated time. It returns the outcomes, and how long the loop took.
func play(t *rapid.T, s scenario) (map[string]outcome, time.Duration) {
	begin, ctx := time.Now(), context.Background()
	if s.deadline != never {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, s.deadline)
		defer cancel()
	}
	if s.isWatched {
		s.Watcher = &Watcher{
			MayBeRunning: func(err error) bool { return errors.Is(err, context.DeadlineExceeded) },
			AwaitEnd: func(ctx context.Context, node string) error {
				await.Sleep(ctx, s.nodes[node].lingers)
				return s.nodes[node].endErr
			},
		}
	}
	var starts sync.Map
	call := func(ctx context.Context, node string) (string, error) {
		if _, isRepeated := starts.LoadOrStore(node, time.Since(begin)); isRepeated {
			t.Errorf("%s was called twice", node)
		}
		if !await.Sleep(ctx, s.nodes[node].takes) {
			return node, context.DeadlineExceeded
		}
		return node, s.nodes[node].err
	}
	outcomes := make(map[string]outcome)
	for r := range Run(ctx, s.Plan, call) {
		if _, isRepeated := outcomes[r.Node]; isRepeated {
			t.Errorf("%s has two results", r.Node)
		}
		o := outcome{started: never, reported: time.Since(begin), err: r.Err}
		if started, ok := starts.Load(r.Node); ok && r.Value == r.Node {
			o.started = started.(time.Duration)
		}
		if errors.Is(r.Err, ErrSkipped) {
			o.err = ErrSkipped
		}
		outcomes[r.Node] = o
	}
	return outcomes, time.Since(begin)
}

func TestEachNodeHasOneResultAtTheTimeThatThePlanImplies(t *testing.T) {
	property.Check(t, 2000, func(t *rapid.T) {
		s := anyScenario.Draw(t, "scenario")
		rapid.SyncTest(t, func(t *rapid.T) {
			got, took := play(t, s)
			want := simulate(s)
			if !maps.Equal(got, want) {
				t.Fatalf("got  %v\nwant %v", got, want)
			}
			var last time.Duration
			for _, o := range want {
				last = max(last, o.reported)
			}
			if took != last {
				t.Fatalf("the loop ended after %v, want with the last result after %v", took, last)
			}
		})
	})
}
