package slots

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const (
	ms      = time.Millisecond
	timeout = time.Second
)

// A receiver returns when it answers a call that is sent now.
type receiver func() time.Time

// serial returns a receiver that serves one call at a time, even if the caller has given up.
func serial(work time.Duration) receiver {
	var mu sync.Mutex
	var idleAt time.Time
	return func() time.Time {
		mu.Lock()
		defer mu.Unlock()
		idleAt = time.Now().Add(max(time.Until(idleAt), 0) + work)
		return idleAt
	}
}

func parallel(work time.Duration) receiver { return func() time.Time { return time.Now().Add(work) } }

// traffic is a sender whose calls are on one topic.
type traffic struct {
	pool           *Pool
	isPatient      bool // a call that was sent is not abandoned at its deadline
	calls          sync.WaitGroup
	answered, shed atomic.Int64
}

func newTraffic() *traffic { return &traffic{pool: &Pool{Calls: 256, Bytes: 8 << 20, Elastic: true}} }

func (tr *traffic) call(r receiver) {
	deadline := time.Now().Add(timeout)
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	slot, err := tr.pool.Take(ctx, Need{Path: lowLatencyPath{}, Deadline: deadline}, nil)
	if err != nil {
		tr.shed.Add(1)
		return
	}
	defer slot.Release()
	slot.Sent = time.Now()
	answerAt := r()
	if answerAt.After(deadline) && !tr.isPatient {
		<-ctx.Done()
		return
	}
	time.Sleep(time.Until(answerAt))
	slot.IsAnswered = true
	tr.answered.Add(1)
}

// offer starts rate calls a second, and returns the calls per second that were answered and shed meanwhile.
func (tr *traffic) offer(r receiver, rate, seconds int) (answered, shed int) {
	tr.answered.Store(0)
	tr.shed.Store(0)
	for range rate * seconds {
		tr.calls.Go(func() { tr.call(r) })
		time.Sleep(time.Second / time.Duration(rate))
	}
	return int(tr.answered.Load()) / seconds, int(tr.shed.Load()) / seconds
}

func withTraffic(t *testing.T, f func(*testing.T, *traffic)) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTraffic()
		defer tr.calls.Wait()
		f(t, tr)
	})
}

func TestBacklogMovesToTheSender(t *testing.T) {
	for _, rate := range []int{120, 200, 1000} {
		withTraffic(t, func(t *testing.T, tr *traffic) {
			r := serial(10 * ms)
			tr.offer(r, rate, 12)
			if answered, shed := tr.offer(r, rate, 3); answered < 90 || answered+shed < rate*95/100 {
				t.Errorf("of %d calls a second, %d were answered and %d shed; want at least 90 and the rest", rate, answered, shed)
			}
		})
	}
}

func TestExplicitLimitIgnoresTheDelay(t *testing.T) {
	withTraffic(t, func(t *testing.T, tr *traffic) {
		tr.pool.Elastic = false
		if _, shed := tr.offer(serial(10*ms), 200, 5); shed > 0 {
			t.Errorf("%d calls a second were shed below the limit", shed)
		}
	})
}

// The overload leaves a limit that suits the old time of the calls, and is far too low for the new one.
func TestLimitForgetsItsFastestCall(t *testing.T) {
	for name, before := range map[string]func() receiver{
		"overload": func() receiver { return serial(10 * ms) },
		"hang":     func() receiver { return parallel(time.Hour) },
	} {
		for _, work := range []time.Duration{400 * ms, 700 * ms, 900 * ms} {
			for _, rate := range []int{5, 200} {
				withTraffic(t, func(t *testing.T, tr *traffic) {
					tr.offer(parallel(10*ms), 200, 1)
					tr.offer(before(), 200, 6)
					tr.offer(parallel(work), rate, 20)
					if answered, _ := tr.offer(parallel(work), rate, 3); answered < rate*99/100 {
						t.Errorf("after the %s, %d of %d calls of %v were answered per second", name, answered, rate, work)
					}
				})
			}
		}
	}
}

func TestHandlerThatBecomesSlowerAndOverloaded(t *testing.T) {
	withTraffic(t, func(t *testing.T, tr *traffic) {
		tr.offer(parallel(10*ms), 200, 1)
		workers := serial(10 * ms)
		r := func() time.Time { return workers().Add(500 * ms) }
		tr.offer(r, 200, 15)
		if answered, _ := tr.offer(r, 200, 15); answered < 90 {
			t.Errorf("%d calls a second were answered, want at least 90", answered)
		}
	})
}

func TestHungReceiverGetsFewCallsUntilItAnswers(t *testing.T) {
	withTraffic(t, func(t *testing.T, tr *traffic) {
		tr.offer(parallel(time.Hour), 200, 5)
		if inFlight := tr.pool.Taken(); inFlight > 1 {
			t.Errorf("%d calls are in flight, want at most 1", inFlight)
		}
		tr.offer(parallel(10*ms), 200, 1)
		if answered, shed := tr.offer(parallel(10*ms), 200, 1); answered < 198 || shed > 0 {
			t.Errorf("a timeout after the hang, %d of 200 calls were answered and %d shed", answered, shed)
		}
	})
}

// A transfer that makes progress outlasts its timeout, but the wait for a slot would not.
func TestSlowTransfersAreNotShed(t *testing.T) {
	for _, work := range []time.Duration{200 * ms, 450 * ms, 900 * ms, 3 * time.Second} {
		withTraffic(t, func(t *testing.T, tr *traffic) {
			tr.isPatient = true
			r := serial(work)
			for range 8 {
				tr.calls.Go(func() {
					for range 10 {
						tr.call(r)
					}
				})
			}
			tr.calls.Wait()
			if shed := tr.shed.Load(); shed > 0 {
				t.Errorf("%d of 80 transfers of %v were shed", shed, work)
			}
		})
	}
}

func TestCallThatDoesNotWaitAllocatesNothing(t *testing.T) {
	if allocs := testing.AllocsPerRun(100, takeAndRelease(newTraffic().pool)); allocs > 0 {
		t.Errorf("got %v allocations, want 0", allocs)
	}
}

func BenchmarkTake(b *testing.B) {
	call := takeAndRelease(newTraffic().pool)
	for b.Loop() {
		call()
	}
}

func takeAndRelease(p *Pool) func() {
	now := time.Now()
	need := Need{Path: lowLatencyPath{}, Topic: "get", Deadline: now.Add(time.Hour)}
	return func() {
		slot, _ := p.Take(context.Background(), need, nil)
		slot.Sent, slot.IsAnswered = now, true
		slot.Release()
	}
}
