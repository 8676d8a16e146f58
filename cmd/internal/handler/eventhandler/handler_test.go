package eventhandler

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

var errAgentGone = errors.New("the agent exited")

// fakeAgent is a Source whose members the test changes.
type fakeAgent struct {
	joined chan struct{}
	events chan api.Event // closed when the agent exits

	mu         sync.Mutex
	members    map[string]api.Member
	subscribed bool
	afterList  func() // called once, after Members has read the list
}

// newJoiningAgent returns an agent that has not tried its seeds yet.
func newJoiningAgent(names ...string) *fakeAgent {
	a := &fakeAgent{joined: make(chan struct{}), events: make(chan api.Event, 1024), members: make(map[string]api.Member)}
	for _, name := range names {
		a.emit("joined", name, nil)
	}
	return a
}

func newAgent(names ...string) *fakeAgent {
	a := newJoiningAgent(names...)
	close(a.joined)
	return a
}

// emit changes a member, and sends the event if there is a subscriber. change may be nil.
func (a *fakeAgent) emit(kind, name string, change func(*api.Member)) {
	a.mu.Lock()
	m := a.members[name]
	m.Name, m.Status = name, "alive"
	if kind == "left" || kind == "failed" {
		m.Status = kind
	}
	if change != nil {
		change(&m)
	}
	a.members[name] = m
	subscribed := a.subscribed
	a.mu.Unlock()
	if subscribed {
		a.events <- api.Event{Type: kind, Time: time.Now(), Member: &m}
	}
}

func (a *fakeAgent) Events(ctx context.Context) iter.Seq2[api.Event, error] {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.subscribed = true
	return func(yield func(api.Event, error) bool) {
		for {
			select {
			case e, ok := <-a.events:
				if !ok {
					yield(e, errAgentGone)
				}
				if !ok || !yield(e, nil) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

func (a *fakeAgent) AwaitJoin(ctx context.Context) error {
	select {
	case <-a.joined:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (a *fakeAgent) Members(context.Context) (all []api.Member, _ error) {
	a.mu.Lock()
	for _, name := range slices.Sorted(maps.Keys(a.members)) {
		all = append(all, a.members[name])
	}
	after := a.afterList
	a.afterList = nil
	a.mu.Unlock()
	if after != nil {
		after()
	}
	return all, nil
}

func tag(value string) func(*api.Member) {
	return func(m *api.Member) { m.Tags = map[string]string{"role": value} }
}

// fixture is a Handler with a fake command.
type fixture struct {
	*Handler
	t      *testing.T
	ctx    context.Context
	cancel context.CancelCauseFunc

	mu       sync.Mutex
	duration time.Duration // how long each run takes
	err      error         // what each run returns
	running  bool
	inputs   []string // the input of each run, as "joined:a failed:b"
	stopped  int      // runs that were cancelled
	pauses   []time.Duration
}

func simulate(t *testing.T, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t}
		f.ctx, f.cancel = context.WithCancelCause(t.Context())
		f.Handler = New(Config{Failed: func(_ error, pause time.Duration) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.pauses = append(f.pauses, pause)
		}})
		test(t, f)
	})
}

// serve returns a channel with the result of Serve.
func (f *fixture) serve(a *fakeAgent) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f.Serve(f.ctx, a, f.run) }()
	synctest.Wait()
	return result
}

// start serves an agent with the node "a", and consumes the startup run.
func (f *fixture) start() (*fakeAgent, <-chan error) {
	a := newAgent("a")
	result := f.serve(a)
	f.expect("lagged joined:a")
	return a, result
}

func (f *fixture) behave(duration time.Duration, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.duration, f.err = duration, err
}

func (f *fixture) run(ctx context.Context, input []byte) error {
	var words []string
	for line := range bytes.Lines(input) {
		var e api.Event
		if err := json.Unmarshal(line, &e); err != nil {
			f.t.Errorf("%q: %v", line, err)
		}
		switch {
		case e.Member != nil:
			words = append(words, e.Type+":"+e.Member.Name)
		case e.Lost > 0:
			words = append(words, fmt.Sprint(e.Type, ":", e.Lost))
		default:
			words = append(words, e.Type)
		}
	}
	f.mu.Lock()
	if f.running {
		f.t.Error("two runs overlap")
	}
	f.running, f.inputs = true, append(f.inputs, strings.Join(words, " "))
	duration, err := f.duration, f.err
	f.mu.Unlock()

	finished := await.Sleep(ctx, duration)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.running = false
	if !finished {
		f.stopped++
		return ctx.Err()
	}
	return err
}

// runsWithin waits for d, and returns the inputs of the runs that have started since the last call.
func (f *fixture) runsWithin(d time.Duration) []string {
	time.Sleep(d)
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	inputs := f.inputs
	f.inputs = nil
	return inputs
}

func (f *fixture) expectWithin(d time.Duration, want ...string) {
	f.t.Helper()
	if got := f.runsWithin(d); !slices.Equal(got, want) {
		f.t.Fatalf("the runs received %q, want %q", got, want)
	}
}

// expect checks all runs until the Handler is idle.
func (f *fixture) expect(want ...string) {
	f.t.Helper()
	f.expectWithin(time.Hour, want...)
}

func TestStartupWaitsForTheJoinAndListsEveryMember(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		a := newJoiningAgent("a", "c", "d")
		a.emit("left", "c", nil)
		a.emit("failed", "d", nil)
		f.serve(a)
		a.emit("joined", "b", nil)
		f.expect()
		close(a.joined)
		f.expect("lagged joined:a joined:b left:c failed:d")
	})
}

func TestChangeDuringTheSnapshotIsNotLost(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		a := newAgent("a")
		a.afterList = func() { a.emit("failed", "a", nil) }
		f.serve(a)
		f.expect("lagged joined:a failed:a")
	})
}

func TestBurstCausesOneRunAfterTheQuietPeriod(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		a, _ := f.start()
		var want []string
		for i := range 100 {
			time.Sleep(20 * time.Millisecond)
			a.emit("joined", fmt.Sprint(i), nil)
			want = append(want, fmt.Sprint("joined:", i))
		}
		f.expectWithin(quietPeriod - 1)
		f.expectWithin(1, strings.Join(want, " "))
		f.expect()
	})
}

func TestConstantChurnDoesNotStarveTheCommand(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		a, _ := f.start()
		const step, periods = quietPeriod / 7, 10
		n := int(periods * maxDelay / step)
		for i := range n {
			a.emit("updated", "a", tag(fmt.Sprint(i)))
			time.Sleep(step)
		}
		runs := f.runsWithin(maxDelay)
		if got := len(strings.Fields(strings.Join(runs, " "))); len(runs) != periods || got != n {
			t.Errorf("%d runs received %d events, want %d and %d", len(runs), got, periods, n)
		}
	})
}

func TestEventsDuringARunWaitForTheNext(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		a, _ := f.start()
		f.behave(time.Minute, nil)
		a.emit("joined", "b", nil)
		f.expectWithin(time.Second, "joined:b")
		a.emit("failed", "b", nil)
		f.expectWithin(10 * time.Second)
		if f.State().RunningSince.IsZero() {
			t.Error("the state does not show the run")
		}
		a.emit("joined", "b", nil)
		a.emit("updated", "b", tag("web"))
		f.expect("failed:b joined:b updated:b")
	})
}

func TestWhichEventsCauseARun(t *testing.T) {
	for name, c := range map[string]struct {
		kind   string
		change func(*api.Member)
		runs   bool
	}{
		"tags":        {"updated", tag("web"), true},
		"address":     {"updated", func(m *api.Member) { m.Addr = "127.0.0.2:1" }, true},
		"now a leaf":  {"updated", func(m *api.Member) { m.Leaf = true }, true},
		"restart":     {"joined", func(m *api.Member) { m.Instance = "2" }, true},
		"leave":       {"left", nil, true},
		"failure":     {"failed", nil, true},
		"services":    {"updated", func(m *api.Member) { m.Services, m.Stale = map[string]string{"s": "u"}, true }, false},
		"homes":       {"updated", func(m *api.Member) { m.Homes = []string{"h"} }, false},
		"known join":  {"joined", nil, false},
		"name in use": {"conflict", func(m *api.Member) { m.Instance = "2" }, false},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, f *fixture) {
				a, _ := f.start()
				a.emit(c.kind, "a", c.change)
				if c.runs {
					f.expect(c.kind + ":a")
				}
				f.expect()
			})
		})
	}
}

func TestFailingSinceIsSetAfterRecoveryTime(t *testing.T) {
	broken := errors.New("no disk")
	for name, c := range map[string]struct {
		timeout, duration time.Duration
		err               error
		after             time.Duration
	}{
		"quick failures":           {DefaultTimeout, 0, broken, recoveryTime},
		"short timeouts":           {time.Minute, time.Minute, broken, 2 * time.Minute},
		"default timeout":          {DefaultTimeout, DefaultTimeout, broken, DefaultTimeout + recoveryTime},
		"long timeout":             {time.Hour, time.Hour, broken, time.Hour + recoveryTime},
		"a hang without a timeout": {0, time.Hour, nil, DefaultTimeout + recoveryTime},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, f *fixture) {
				f.cfg.Timeout = c.timeout
				a, _ := f.start()
				time.Sleep(2 * time.Hour) // idle time does not count
				f.behave(c.duration, c.err)
				a.emit("joined", "b", nil)
				started := time.Now().Add(quietPeriod)
				f.runsWithin(c.after)
				if s := f.State(); !s.FailingSince.IsZero() {
					t.Errorf("got %+v, want it not to be failing yet", s)
				}
				f.runsWithin(time.Second)
				if s := f.State(); !s.FailingSince.Equal(started) {
					t.Errorf("got %+v, want it to be failing since %v", s, started)
				}
				f.behave(0, nil)
				f.runsWithin(2 * time.Hour)
				if s := f.State(); s != (api.EventHandlerState{Runs: 2}) {
					t.Errorf("after a success: got %+v, want 2 runs and no failure", s)
				}
			})
		})
	}
}

func TestFailedRunIsRetriedWithItsEvents(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		a, _ := f.start()
		f.behave(0, errors.New("no disk"))
		a.emit("joined", "b", nil)
		runs := f.runsWithin(5 * time.Minute)
		if n := len(runs); n < 15 || n > 25 || !slices.Equal(slices.Compact(runs), []string{"joined:b"}) {
			t.Errorf("%d runs received %q, want 15 to 25 runs with the same event", n, runs)
		}
		if s := f.State(); s.FailedInARow != len(runs) || s.Error != "no disk" || s.Runs != 1 {
			t.Errorf("after %d failures: got %+v, want them all counted", len(runs), s)
		}
		a.emit("left", "a", nil)
		f.behave(0, nil)
		f.expect("joined:b left:a")
		if s := f.State(); s != (api.EventHandlerState{Runs: 2}) {
			t.Errorf("after a success: got %+v, want 2 runs and no failure", s)
		}

		f.behave(0, errors.New("again"))
		a.emit("left", "b", nil)
		f.runsWithin(quietPeriod)
		f.mu.Lock()
		defer f.mu.Unlock()
		if longest, last := slices.Max(f.pauses), f.pauses[len(f.pauses)-1]; longest > 30*time.Second || last > 100*time.Millisecond {
			t.Errorf("got the delays %v, want at most 30s and a reset after success", f.pauses)
		}
	})
}

func TestMissedEventsAreReplacedByOneSnapshot(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		a, _ := f.start()
		a.emit("joined", "b", nil)
		a.mu.Lock()
		a.members["c"] = api.Member{Name: "c", Status: "alive"}
		a.mu.Unlock()
		a.events <- api.Event{Type: "lagged", Lost: 3}
		a.events <- api.Event{Type: "lagged", Lost: 4}
		f.expect("joined:b lagged:7 joined:a joined:b joined:c")
		a.events <- api.Event{Type: "lagged", Lost: 1}
		f.expect("lagged:1 joined:a joined:b joined:c")
	})
}

func TestQueueIsBoundedWhileTheCommandHangs(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		a, _ := f.start()
		f.behave(time.Minute, errors.New("timeout"))
		a.emit("joined", "b", nil)
		f.expectWithin(time.Second, "joined:b")
		const n, size = 100, maxQueued / 16
		for i := range n {
			a.emit("updated", "a", tag(fmt.Sprint(i, strings.Repeat("x", size))))
			synctest.Wait()
			f.queue.mu.Lock()
			held := 0
			for _, e := range f.queue.entries {
				held += len(e.lines)
			}
			f.queue.mu.Unlock()
			if held > maxQueued+2*size { // the snapshot has one large member
				t.Fatalf("the queue holds %d bytes after %d events", held, i)
			}
		}
		f.behave(0, nil)
		dropped := f.State().Dropped
		f.expect(fmt.Sprintf("lagged:%d joined:a joined:b%s", dropped, strings.Repeat(" updated:a", n+1-dropped)))
	})
}

func TestSuccessDoesNotRemoveALaterSnapshot(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		f.behave(time.Minute, nil)
		a := newAgent("a")
		f.serve(a)
		f.expectWithin(time.Second, "lagged joined:a")
		a.events <- api.Event{Type: "lagged", Lost: 1}
		f.expect("lagged:1 joined:a")
	})
}

func TestEventsSurviveAnAgentRestart(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		a, result := f.start()
		f.behave(time.Minute, nil)
		a.emit("failed", "b", nil)
		f.expectWithin(time.Second, "failed:b")
		close(a.events)
		if err := <-result; err != errAgentGone || f.stopped != 1 || len(f.pauses) > 0 {
			t.Fatalf("Serve returned %v after %d stopped and %d failed runs, want errAgentGone, 1 and 0", err, f.stopped, len(f.pauses))
		}

		next := newJoiningAgent("a")
		f.serve(next)
		f.expect()
		next.emit("joined", "c", nil)
		close(next.joined)
		f.expect("failed:b lagged joined:a joined:c")
	})
}

func TestNoRunForAnAgentThatExitsRightAfterTheSnapshot(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		for range 3 {
			a := newAgent("a")
			f.serve(a)
			f.expectWithin(quietPeriod / 2)
			close(a.events)
			f.expect()
		}
	})
}

func TestShutdownStopsOrDrainsTheRun(t *testing.T) {
	for name, c := range map[string]struct {
		cause           error
		duration, takes time.Duration
		stopped         int
	}{
		"interrupt":          {nil, time.Second, 0, 1},
		"graceful":           {runner.ErrDrain, time.Second, time.Second, 0},
		"graceful, hung run": {runner.ErrDrain, time.Hour, drainTime, 1},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, f *fixture) {
				a, result := f.start()
				f.behave(c.duration, nil)
				a.emit("joined", "b", nil)
				f.expectWithin(quietPeriod, "joined:b")
				a.emit("left", "b", nil)
				synctest.Wait()
				start := time.Now()
				f.cancel(c.cause)
				if err := <-result; err != nil || time.Since(start) != c.takes || f.stopped != c.stopped {
					t.Errorf("Serve returned %v after %v and %d stopped runs, want nil, %v and %d", err, time.Since(start), f.stopped, c.takes, c.stopped)
				}
				f.expect()
			})
		})
	}
}

func TestLimitCountsSuccessfulRuns(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		f.cfg.Limit = 2
		a, result := f.start()
		f.behave(0, errors.New("not yet"))
		a.emit("joined", "b", nil)
		if f.runsWithin(time.Minute); f.Done() {
			t.Error("failed runs counted toward the limit")
		}
		f.behave(0, nil)
		if err := <-result; err != nil || !f.Done() {
			t.Errorf("Serve returned %v, want nil with the limit reached", err)
		}
	})
}
