//go:build integration

package wan

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// plannedCall is a call that is made before or during a partition.
type plannedCall struct {
	at       time.Duration // relative to the start of the partition; may be negative
	timeout  time.Duration
	handling time.Duration
}

// plannedPartition describes a partition between the nodes a and b, and the calls that a makes around it.
type plannedPartition struct {
	roundTrip time.Duration
	idle      time.Duration // idle time before the partition, which shifts it relative to the heartbeats
	lasts     time.Duration
	pushes    bool
	calls     []plannedCall
}

// planPartition favours the worst moment for a repair: just after the retransmission that starts TCP's 3.2 s backoff.
func planPartition(random *rand.Rand) plannedPartition {
	between := func(from, to time.Duration) time.Duration {
		return from + time.Duration(random.Int64N(int64(to-from)))
	}
	plan := plannedPartition{
		roundTrip: between(0, 120*time.Millisecond),
		idle:      between(2*time.Second, 6*time.Second),
		lasts:     between(3220*time.Millisecond, 3400*time.Millisecond),
		pushes:    random.IntN(2) == 0,
	}
	if random.IntN(4) == 0 {
		plan.lasts = between(time.Second, 5*time.Second)
	}
	for range random.IntN(4) { // their replies come late
		plan.calls = append(plan.calls, plannedCall{between(-time.Second, 0), time.Minute, between(0, 7*time.Second)})
	}
	for range random.IntN(3) { // their timeouts retire the connection
		plan.calls = append(plan.calls, plannedCall{between(0, plan.lasts), between(time.Millisecond, 2*time.Second), 0})
	}
	plan.calls = append(plan.calls,
		plannedCall{time.Millisecond, between(time.Millisecond, 10*time.Second), 0},
		plannedCall{between(0, plan.lasts), time.Minute, 0})
	return plan
}

func TestEveryWaitingCallFlowsSoonAfterARepair(t *testing.T) {
	testwait.LongOnly(t)
	for i := range uint64(testwait.Count(testwait.Size(30, 300))) {
		seed := testwait.Seed() + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			simulate(t, func(_ *testing.T, w *world) {
				random := rand.New(rand.NewPCG(seed, 0))
				w.node("a", nil)
				var handler atomic.Pointer[unicast.HandlerFunc]
				w.node("b", func(ctx context.Context, m unicast.Message) ([]byte, error) { return (*handler.Load())(ctx, m) })
				for range 2 { // the second partition starts from the state that the first one left
					planPartition(random).run(w, &handler)
				}
			})
		})
	}
}

// run executes the plan. It replaces the handler of node b.
func (plan plannedPartition) run(w *world, handler *atomic.Pointer[unicast.HandlerFunc]) {
	t, mail := w.t, w.Node("a").Mail
	runs := make([]atomic.Int32, len(plan.calls))
	handler.Store(new(unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
		if m.Topic == "planned" {
			runs[m.Body[0]].Add(1)
			time.Sleep(plan.calls[m.Body[0]].handling)
		}
		return nil, nil
	})))
	w.SetLinks(parleytest.Link{RoundTrip: plan.roundTrip})
	must(t, mail.Send(t.Context(), "b", "", nil))
	if plan.pushes {
		must(t, mail.Push(t.Context(), "b", "", nil))
	}

	promised := time.Now().Add(plan.idle + plan.lasts + 3*time.Second)
	var callers sync.WaitGroup
	for i, call := range plan.calls {
		callers.Go(func() {
			time.Sleep(plan.idle + call.at)
			ctx, cancel := context.WithTimeout(t.Context(), call.timeout)
			defer cancel()
			overdue := time.AfterFunc(time.Until(promised), func() {
				if runs[i].Load() == 0 {
					t.Errorf("call %d still waits 3 s after the repair", i)
				}
			})
			defer overdue.Stop()
			if err := mail.Send(ctx, "b", "planned", []byte{byte(i)}); err != nil && call.timeout == time.Minute {
				t.Errorf("call %d: %v", i, err)
			}
		})
	}
	time.Sleep(plan.idle)
	w.Cut("b")
	time.Sleep(plan.lasts)
	w.Heal()
	callers.Wait()
	time.Sleep(10 * time.Second) // an old connection may still deliver
	for i := range runs {
		if n := runs[i].Load(); n > 1 {
			t.Errorf("call %d was handled %d times, want at most once", i, n)
		}
	}
	if t.Failed() {
		t.Fatalf("the plan, in nanoseconds: %+v", plan)
	}
}
