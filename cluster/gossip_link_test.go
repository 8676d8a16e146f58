package cluster

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
)

func TestConcurrentCallsGetTheirOwnReplies(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2")
		attach(t, nodes[0])
		attach(t, nodes[1])
		var calls sync.WaitGroup
		for i := range 600 { // more than a link's window
			calls.Go(func() {
				request := bytes.Repeat([]byte(strconv.Itoa(i)), 1+i%100/99*100_000)
				reply, err := nodes[0].port.Call(testContext(t), nodes[i%10%2].name, request)
				if err != nil || !bytes.Equal(reply, request) {
					t.Errorf("call %d: got %d bytes and %v, want %d", i, len(reply), err, len(request))
				}
			})
		}
		calls.Wait()
	})
}

func TestFailedCallsReportTheirOutcome(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2", "node3")
		bag := attach(t, nodes[1])
		want := func(ctx context.Context, node, request, outcome string, cause error) {
			t.Helper()
			_, err := nodes[0].port.Call(ctx, node, []byte(request))
			failure, ok := errors.AsType[*wiring.GossipCallError](err)
			if !ok || failure.Node != node || failure.Outcome != outcome || cause != nil && !errors.Is(err, cause) {
				t.Errorf("%s to %s: got %v, want %s because of %v", request, node, err, outcome, cause)
			}
		}
		want(t.Context(), "node2", "fail", "HANDLER FAILED", nil)
		want(t.Context(), "node3", "x", "NOT DELIVERED", wiring.ErrNoConsumer)
		want(t.Context(), "node9", "x", "NOT DELIVERED", ErrUnknownNode)

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Minute, cancel) // longer than an idle link stays open
		want(ctx, "node2", "hang", "UNKNOWN", context.Canceled)
		testwait.For(t, "the handler is canceled", func() bool { return slices.Contains(bag.got(), "canceled") })
		want(ctx, "node2", "x", "NOT DELIVERED", context.Canceled)

		time.AfterFunc(time.Second, func() { _ = nodes[1].Close() })
		want(t.Context(), "node2", "hang", "UNKNOWN", nil)
		time.Sleep(time.Second)
		want(t.Context(), "node2", "x", "NOT DELIVERED", nil)
		must(t, nodes[0].Close())
		want(t.Context(), "node3", "x", "NOT DELIVERED", ErrClosed)
	})
}

func TestNodesCompareTheirDigests(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a, b := start(t, "node1"), start(t, "node2")
		atA, atB := attach(t, a), attach(t, b)
		atA.digest.Store(1)
		join(t, b, a)
		time.Sleep(100 * time.Millisecond)
		if atB.differs.Load() != a.instance+1 || atA.differs.Load() != 0 {
			t.Error("after the join, want only the node without broadcasts to be told of a difference")
		}
		atB.digest.Store(1)
		time.Sleep(time.Minute)
		atB.differs.Store(0)
		time.Sleep(time.Minute)
		if atB.differs.Load() != 0 {
			t.Error("equal digests were reported as different")
		}
		atA.digest.Store(2)
		time.Sleep(5 * time.Second)
		if atB.differs.Load() != a.instance+1 {
			t.Error("the probes of a settled cluster did not reveal a difference")
		}
	})
}

func TestRateLimitFallsSmoothlyWithTheSize(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		rates := map[int]float64{2: 10_000, 100: 2000, 102: 1960, 1000: 200, 12_000: 20}
		for _, size := range slices.Sorted(maps.Keys(rates)) {
			want := rates[size]
			time.Sleep(time.Minute)
			pad(n, size)
			var err error
			for err == nil {
				err = n.port.Admit(1)
			}
			if busy, ok := errors.AsType[*GossipBusyError](err); !ok || int(busy.Rate+0.5) != int(want) {
				t.Errorf("%d nodes: got %v, want a rate of %v", size, err, want)
			}
		}
	})
}
