package fanout

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

var errBroken = errors.New("broken")

// byName is a call whose behavior depends on the node's name: "frozen" never answers, "bad" fails after 1 s, and
// others succeed after 1 s.
func byName(ctx context.Context, node string) (string, error) {
	delay, err := time.Second, error(nil)
	switch {
	case strings.HasPrefix(node, "frozen"):
		delay = time.Hour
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

func TestSlowReaderBoundsTheResultsInMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		plan := Plan{Parallel: 8}
		for i := range 100 {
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
			t.Errorf("got %d nodes, want 100", len(seen))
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
			t.Errorf("got %+v, want the last node with %q", last, want)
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
			t.Errorf("%d calls started and %d returned after %v, want 2, 2 and 1s", started.Load(), returned.Load(), time.Since(start))
		}
	})
}
