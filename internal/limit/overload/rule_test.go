package overload

import (
	"context"
	"errors"
	"fmt"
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

// cutoff returns how long a call with a timeout of 1 s can wait. If it is contested, a later call arrives every 10 ms.
func cutoff(r *Rule, topic string, margin time.Duration, isContested bool) time.Duration {
	begun, expired := time.Now(), make(chan struct{})
	defer r.Enqueue(topic, begun, Deadline{begun.Add(time.Second), margin}, func(*Wait) { close(expired) }).Cancel()
	for time.Since(begun) < time.Second {
		select {
		case <-expired:
			return time.Since(begun).Round(10 * ms)
		case <-time.After(10 * ms):
			if isContested {
				enqueue(r, time.Hour)
			}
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
		prepare func(*Rule) // the handler takes 160 ms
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
				if got := cutoff(r, "", 0, true); got != c.want {
					t.Errorf("the cutoff is at %v, want %v", got, c.want)
				}
			})
		})
	}
}

func TestReceiverLeavesTimeForTheRejection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if got := cutoff(new(Rule), "", Remote(time.Now().Add(time.Second), 100*ms).Margin, false); got != 880*ms {
			t.Errorf("the cutoff is at %v", got)
		}
	})
}

func TestLossAppliesToCallsThatAreAlreadyWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := new(Rule)
		observe(r, 160*ms)
		late, timely, stored := enqueue(r, time.Second), enqueue(r, 2*time.Second), r.Enqueue("", time.Now(), Deadline{}, nil)
		lose(r, 1, 900*ms)
		if now := time.Now(); late.Start(now) || !timely.Start(now) || !stored.Start(now.Add(time.Hour)) {
			t.Error("want all but the first call to start")
		}
		if err := late.Leave(ErrShed); !errors.Is(err, context.DeadlineExceeded) || r.waiting != 0 {
			t.Errorf("%d calls wait: %v", r.waiting, err)
		}
	})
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

func TestEpisodesAreBoundedAndExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r Recent
		for i := range 100 {
			r.Add("@api", fmt.Sprint(i))
			r.Add("@api", "frequent")
		}
		if all := r.Episodes(); len(all) != maxEpisodes || all[maxEpisodes-1].Calls != 100 {
			t.Error(all)
		}
		time.Sleep(episodeGap)
		if all := r.Episodes(); len(all) > 0 {
			t.Error(all)
		}
	})
}

func TestSlowCallsDoNotShortenOtherWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := new(Rule)
		r.Observe("fast", time.Now(), 10*ms)
		observe(r, 100*ms, 700*ms)
		lose(r, 1, time.Second)
		if got := cutoff(r, "", 0, false); got != time.Second {
			t.Errorf("a call that nothing could replace waits for %v", got)
		}
		if got := cutoff(r, "fast", 0, true); got != 990*ms {
			t.Errorf("a call on a fast topic waits for %v", got)
		}
	})
}

func TestReceiverChecksRemainingTimeOnlyAfterALateStart(t *testing.T) {
	r, now := new(Rule), time.Now()
	observe(r, 100*ms)
	r.ObserveTimeout("", time.Second, now)
	if r.IsTooLate("", 50*ms, now) {
		t.Error("a call that hung counts as a late start")
	}
	r.ObserveTimeout("", 50*ms, now)
	if !r.IsTooLate("", 50*ms, now) || r.IsTooLate("", 120*ms, now) || r.IsTooLate("", 50*ms, now.Add(time.Minute)) {
		t.Error("want to shed only calls with too little time, and only for a while")
	}
}
