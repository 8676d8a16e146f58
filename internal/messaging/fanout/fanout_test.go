package fanout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

var errBroken = errors.New("broken")

// byName behaves as the node's name says: "frozen" never answers, "bad" fails after 1 s, "slow" takes 3 s, and others take 1 s.
func byName(ctx context.Context, node string) (string, error) {
	delay, err := time.Second, error(nil)
	switch {
	case strings.HasPrefix(node, "frozen"):
		delay = time.Hour
	case strings.HasPrefix(node, "slow"):
		delay = 3 * time.Second
	case strings.HasPrefix(node, "bad"):
		err = errBroken
	}
	select {
	case <-time.After(delay):
		return "from " + node, err
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

// trace returns "node@time:result" for each result, in order.
func trace(ctx context.Context, p Plan) (lines []string) {
	start := time.Now()
	for r := range Run(ctx, p, byName) {
		result := "ok"
		switch {
		case errors.Is(r.Err, ErrSkipped):
			result = "skipped"
		case errors.Is(r.Err, context.DeadlineExceeded):
			result = "timeout"
		case r.Err != nil:
			result = "failed"
		}
		lines = append(lines, fmt.Sprintf("%s@%v:%s", r.Node, time.Since(start), result))
	}
	return lines
}

func TestSchedules(t *testing.T) {
	down := map[string]error{"down": errBroken}
	for name, c := range map[string]struct {
		plan     Plan
		nodes    string
		deadline time.Duration
		want     string
	}{
		"results come as they arrive":         {Plan{Parallel: 2}, "slow a", 0, "a@1s:ok slow@3s:ok"},
		"a free slot is reused":               {Plan{Parallel: 2}, "slow a b", 0, "a@1s:ok b@2s:ok slow@3s:ok"},
		"each node has its own timeout":       {Plan{Parallel: 1, Timeout: 4 * time.Second}, "frozen1 frozen2 slow", 0, "frozen1@4s:timeout frozen2@8s:timeout slow@11s:ok"},
		"failures do not stop the run":        {Plan{Parallel: 1, Unreached: down}, "bad a", 0, "down@0s:failed bad@1s:failed a@2s:ok"},
		"fail fast lets running calls finish": {Plan{Parallel: 2, FailFast: true}, "slow bad a", 0, "bad@1s:failed slow@3s:ok a@3s:skipped"},
		"fail fast with a node that is down":  {Plan{Parallel: 1, FailFast: true, Unreached: down}, "a", 0, "down@0s:failed a@0s:skipped"},
		"a deadline skips the rest":           {Plan{Parallel: 1}, "frozen a", 6 * time.Second, "frozen@6s:timeout a@6s:skipped"},
		"MeetDeadline overtakes":              {Plan{Parallel: 1, MeetDeadline: true}, "frozen a b", 6 * time.Second, "a@3s:ok b@5s:ok frozen@6s:timeout"},
		"MeetDeadline with enough time":       {Plan{Parallel: 1, MeetDeadline: true}, "slow a", time.Minute, "slow@3s:ok a@4s:ok"},
		"no nodes":                            {Plan{Parallel: 1}, "", 0, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				if c.deadline > 0 {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, c.deadline)
					defer cancel()
				}
				c.plan.Nodes = strings.Fields(c.nodes)
				if got := trace(ctx, c.plan); !slices.Equal(got, strings.Fields(c.want)) {
					t.Errorf("got  %s\nwant %s", strings.Join(got, " "), c.want)
				}
			})
		})
	}
}

func TestSlowReaderBoundsTheResultsInMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		plan := Plan{Parallel: 8}
		for i := range 10_000 {
			plan.Nodes = append(plan.Nodes, fmt.Sprint("node", i))
		}
		var started atomic.Int64
		seen := make(map[string]bool)
		for r := range Run(t.Context(), plan, func(context.Context, string) (int64, error) { return started.Add(1), nil }) {
			synctest.Wait()
			if held := int(started.Load()) - len(seen); held > plan.Parallel || seen[r.Node] {
				t.Fatalf("at %s, %d results are held; seen before: %v", r.Node, held, seen[r.Node])
			}
			seen[r.Node] = true
		}
		if len(seen) != len(plan.Nodes) {
			t.Errorf("%d nodes appeared", len(seen))
		}
	})
}

func TestFailureStopsTheRunBeforeItIsRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		plan := Plan{Nodes: []string{"first", "bad", "last"}, Parallel: 2, FailFast: true}
		call := func(ctx context.Context, node string) (string, error) {
			if node == "first" {
				return "", nil
			}
			return byName(ctx, node)
		}
		var last Result[string]
		for last = range Run(t.Context(), plan, call) {
			time.Sleep(time.Minute)
		}
		if want := "not sent: the query stopped after bad failed"; last.Node != "last" || fmt.Sprint(last.Err) != want {
			t.Errorf("got %+v", last)
		}
	})
}

func TestLeavingTheLoopCancelsAndStartsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var started, returned atomic.Int64
		call := func(ctx context.Context, node string) (string, error) {
			started.Add(1)
			defer returned.Add(1)
			return byName(ctx, node)
		}
		start := time.Now()
		for range Run(t.Context(), Plan{Nodes: []string{"frozen", "a", "b"}, Parallel: 2}, call) {
			break
		}
		if started.Load() != 2 || returned.Load() != 2 || time.Since(start) != time.Second {
			t.Errorf("%d calls started and %d returned, after %v", started.Load(), returned.Load(), time.Since(start))
		}
	})
}

func TestWatchedNodesKeepTheirSlots(t *testing.T) {
	// Calls time out after 2 s. The work of "frozen" nodes ends 5 s later, except that "frozen-lost" cannot confirm it.
	watcher := &Watcher{
		MayBeRunning: func(err error) bool { return errors.Is(err, context.DeadlineExceeded) },
		AwaitEnd: func(ctx context.Context, node string) error {
			if !await.Sleep(ctx, 5*time.Second) || node == "frozen-lost" {
				return errBroken
			}
			return nil
		},
	}
	for name, c := range map[string]struct {
		plan        Plan
		nodes, want string
		took        time.Duration
	}{
		"the next node waits for the end": {Plan{Parallel: 1}, "frozen a", "frozen@2s:timeout a@8s:ok", 8 * time.Second},
		"each node keeps one slot":        {Plan{Parallel: 2}, "frozen slow a b", "frozen@2s:timeout slow@2s:timeout a@8s:ok b@8s:ok", 8 * time.Second},
		"the last node is not awaited":    {Plan{Parallel: 1}, "a frozen", "a@1s:ok frozen@3s:timeout", 3 * time.Second},
		"an unknown end stops the run":    {Plan{Parallel: 1}, "frozen-lost a", "frozen-lost@2s:timeout a@7s:skipped", 7 * time.Second},
		"a stopped run does not wait":     {Plan{Parallel: 1, FailFast: true}, "frozen a", "frozen@2s:timeout a@2s:skipped", 2 * time.Second},
		"a failure frees its slot":        {Plan{Parallel: 1}, "bad a", "bad@1s:failed a@2s:ok", 2 * time.Second},
		"a finished run does not wait":    {Plan{Parallel: 2}, "frozen a b c d", "a@1s:ok b@2s:ok frozen@2s:timeout c@3s:ok d@4s:ok", 4 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c.plan.Nodes, c.plan.Timeout, c.plan.Watcher = strings.Fields(c.nodes), 2*time.Second, watcher
				start := time.Now()
				got, want := trace(t.Context(), c.plan), strings.Fields(c.want)
				slices.Sort(got) // results of the same instant come in any order
				slices.Sort(want)
				if !slices.Equal(got, want) || time.Since(start) != c.took {
					t.Errorf("got %v after %v, want %v after %v", got, time.Since(start), want, c.took)
				}
			})
		})
	}
}
