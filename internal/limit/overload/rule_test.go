package overload

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

const ms = time.Millisecond

func enqueue(r *Rule, timeout time.Duration) *Wait {
	return r.Enqueue("", time.Now(), Deadline{At: time.Now().Add(timeout)}, func(*Wait) {})
}

// lose lets n calls expire in the queue.
func lose(r *Rule, n int, timeout time.Duration) {
	var waits []*Wait
	for range n {
		waits = append(waits, enqueue(r, timeout))
	}
	time.Sleep(timeout)
	for _, w := range waits {
		_ = w.Leave(context.DeadlineExceeded)
	}
}

func observe(r *Rule, times ...time.Duration) {
	for i := range 400 {
		r.Observe("", time.Now(), times[i%len(times)])
	}
}

// cutoff returns how long a call with a timeout of 1 s waits before it is shed, while another call arrives every 10 ms.
func cutoff(r *Rule) time.Duration {
	start, expired := time.Now(), make(chan struct{})
	defer r.Enqueue("", start, Deadline{At: start.Add(time.Second)}, func(*Wait) { close(expired) }).Cancel()
	for time.Since(start) < time.Second {
		select {
		case <-expired:
			return time.Since(start).Round(10 * ms)
		case <-time.After(10 * ms):
			enqueue(r, time.Hour)
		}
	}
	return time.Second
}

func TestCutoff(t *testing.T) {
	const never, overloaded, shortest = time.Second, 830 * ms, 280 * ms
	timeOutAfterWaiting := func(d time.Duration) func(*Rule) {
		return func(r *Rule) {
			w := enqueue(r, time.Second)
			time.Sleep(d)
			w.Start(time.Now())
			time.Sleep(time.Second - d)
			w.Finish(time.Now())
		}
	}
	for name, c := range map[string]struct {
		prepare func(*Rule) // runs after the Rule has measured a service time of 160 ms
		want    time.Duration
	}{
		"no loss":                     {func(*Rule) {}, never},
		"canceled call":               {func(r *Rule) { _ = enqueue(r, ms).Leave(context.Canceled) }, never},
		"expired TTL":                 {func(r *Rule) { _ = enqueue(r, time.Hour).Leave(context.DeadlineExceeded) }, never},
		"timeout after a short wait":  {timeOutAfterWaiting(ms), never},
		"timeout after a long wait":   {timeOutAfterWaiting(900 * ms), overloaded},
		"timeout beyond the estimate": {timeOutAfterWaiting(600 * ms), 490 * ms},
		"losses, then an empty queue": {func(r *Rule) { lose(r, 500, time.Second) }, overloaded},
		"losses in a standing queue":  {func(r *Rule) { enqueue(r, time.Hour); lose(r, 500, time.Second) }, shortest},
		"losses of impatient callers": {func(r *Rule) { enqueue(r, time.Hour); lose(r, 500, 5*ms) }, never},
		"variable handler":            {func(r *Rule) { lose(r, 1, time.Second); observe(r, 130*ms, 190*ms) }, 580 * ms},
		"handler beyond the timeout":  {func(r *Rule) { lose(r, 1, time.Second); observe(r, time.Minute) }, never},
		"losses have stopped":         {func(r *Rule) { lose(r, 1, time.Second); observe(r, 60*ms, 260*ms); time.Sleep(6 * time.Second) }, never},
		"old loss":                    {func(r *Rule) { lose(r, 1, time.Second); time.Sleep(time.Minute); observe(r, 160*ms) }, never},
		"old estimate":                {func(r *Rule) { time.Sleep(time.Minute); lose(r, 1, time.Second) }, never},
		"handler speeds up meanwhile": {func(r *Rule) { lose(r, 1, time.Second); time.AfterFunc(ms, func() { observe(r, 20*ms) }) }, 980 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := new(Rule)
				observe(r, 160*ms)
				c.prepare(r)
				if got := cutoff(r); got != c.want {
					t.Errorf("the cutoff is at %v, want %v", got, c.want)
				}
			})
		})
	}
}

func TestOnlyACallersDeadlineCounts(t *testing.T) {
	want := Deadline{At: time.Now().Add(time.Hour)}
	job, cancel := context.WithDeadline(t.Context(), want.At)
	defer cancel()
	call := context.WithValue(job, ContextKey{}, want)
	for ctx, want := range map[context.Context]Deadline{job: {}, call: want, context.WithoutCancel(call): {}} {
		if got := DeadlineOf(ctx); got != want {
			t.Errorf("%v has %v, want %v", ctx, got, want)
		}
	}
}

func TestMarginCoversTheRoundTripAndSomeJitter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for timeout, jitter := range map[time.Duration]time.Duration{ms: 2 * ms, 640 * ms: 10 * ms, time.Hour: 50 * ms} {
			want := Deadline{At: time.Now().Add(timeout), Margin: 100*ms + jitter}
			if got := Remote(want.At, 100*ms); got != want {
				t.Errorf("timeout %v: got %v, want %v", timeout, got, want)
			}
		}
	})
}

func TestCallWithoutADeadlineIsNeverShed(t *testing.T) {
	r := new(Rule)
	w, later := r.Enqueue("", time.Now(), Deadline{}, nil), time.Now().Add(time.Hour)
	w.ShedElsewhere(later)
	w.Finish(later)
	if !w.Start(later) || w.IsWaiting() || w.Leave(context.DeadlineExceeded) != context.DeadlineExceeded {
		t.Errorf("got the wait %+v, want one that starts at any time and records nothing", w)
	}
}

func TestOnlyFastCallsAreSampled(t *testing.T) {
	const calls = 16_000 // the tolerance is over six standard deviations
	for took, want := range map[time.Duration]int{ms: calls, ms - 1: calls / 16} {
		r, got := new(Rule), 0
		observe(r, took)
		for range calls {
			if r.WantsSample() {
				got++
			}
		}
		if got < want-200 || got > want+200 {
			t.Errorf("%d of %d calls of %v are measured, want about %d", got, calls, took, want)
		}
	}
}

func TestTopicsWithTheirOwnEstimateAreBounded(t *testing.T) {
	r := new(Rule)
	for i := range 3 * maxTopics {
		r.Observe(strconv.Itoa(i), time.Now(), ms)
		if got, want := len(r.service.byTopic), i%maxTopics+1; got != want {
			t.Fatalf("after %d topics: got %d estimates, want %d", i+1, got, want)
		}
	}
}
