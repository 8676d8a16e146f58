package sharedoutbox

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

func TestStoreIsRepeatedAsTheSameRequest(t *testing.T) {
	withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
		f.fail(errDown, errReplyLost, errDown, nil)
		for range 2 {
			if err := f.put(ctx, "mail"); err != nil {
				t.Fatal(err)
			}
		}
		if len(f.puts) != 3 || f.puts[0].Request != f.puts[1].Request || f.puts[2].Request.Floor != 2 || f.puts[0].Origin != "web1" {
			t.Errorf("the host received %+v, want the first request twice, and then one with floor 2", f.puts)
		}
	})
}

func TestFaultExplainsWhyTheHostIsUnavailable(t *testing.T) {
	revoked := &cluster.LookupError{Err: cluster.ErrFailed, Refusal: cluster.Refusal{Node: "host", Reason: "has revoked it"}}
	for cause, want := range map[error]string{
		errDown.Err:              "at host is unavailable: connection refused",
		cluster.ErrUnknownNode:   "compare --outbox-at",
		cluster.ErrLeft:          "has left the cluster",
		cluster.ErrFailed:        "is down or unreachable",
		revoked:                  "host has revoked it",
		unicast.ErrNoListener:    "--outbox-at host",
		wiring.ErrPartialView:    "cannot reach any home",
		context.DeadlineExceeded: "did not respond in time",
	} {
		withFixture(t, func(_ context.Context, t *testing.T, f *fixture) {
			f.fail(&unicast.Error{Outcome: unicast.NotDelivered, Err: cause})
			wantFault(t, errOf(putWithin(f.client, time.Second)), api.CodeUnavailable, api.NotDelivered, want)
		})
	}
}

func TestAttemptThatTheDeadlineCutsShortDoesNotHideTheCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := &scriptedServers{roles: map[string]string{"a": "unknown"}}
		c := servers.client(t, "a")
		time.AfterFunc(time.Second, func() { servers.set(map[string]string{"a": "frozen"}) })
		wantFault(t, errOf(putWithin(c, 2*time.Second)), api.CodeUnavailable, api.Unknown, "knows no node")
		wantFault(t, errOf(putWithin(c, 2*time.Second)), api.CodeUnavailable, api.Unknown, "did not respond in time")
	})
}

func TestInterruptedCallIsReportedAsCanceled(t *testing.T) {
	for _, list := range []string{"a", "a,b,c"} {
		for _, call := range clientCalls {
			synctest.Test(t, func(t *testing.T) {
				c := new(scriptedServers).client(t, list)
				_, outcome := call.expect(nil)
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(time.Second, cancel)
				wantFault(t, call.run(ctx, c), api.CodeCanceled, outcome, "interrupted")
				ctx, cancel = context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				wantFault(t, call.run(ctx, c), api.CodeUnavailable, outcome, "connection refused")
			})
		}
	}
}

func TestRetriesBackOffToHalfASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := new(scriptedServers)
		_, _ = putWithin(servers.client(t, "a"), 10*time.Second)
		if servers.requests < 24 || servers.requests > 33 {
			t.Errorf("got %d attempts in 10 s, want 24 to 33", servers.requests)
		}
	})
}

func TestPutIsValidatedBeforeItIsQueued(t *testing.T) {
	withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
		queued := 0
		extra := wiring.PutOptions{OnQueued: func() { queued++ }}
		wantFault(t, errOf(f.client.Put(ctx, Message{To: "@g", Key: "\xff"}, nil, extra)), api.CodeUsage, api.NotDelivered, "not stored")
		if _, err := f.client.Put(ctx, Message{To: "@g"}, nil, extra); err != nil || queued != 1 || len(f.puts) != 1 {
			t.Errorf("got %v, %d queued and %d stored jobs, want one of each", err, queued, len(f.puts))
		}
	})
}

func TestListingWithoutADeadlineReportsAnAbsentHost(t *testing.T) {
	for _, c := range []struct {
		list      string
		roundTrip time.Duration
		cursor    Cursor
		want      time.Duration
	}{
		{list: "a", want: 3 * time.Second},
		{list: "a", roundTrip: time.Second, want: 5 * time.Second},
		{list: "a,b,c", want: 8 * time.Second},
		{list: "a", cursor: Cursor{Seq: 1}, want: time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			client, start := (&scriptedServers{roundTrip: c.roundTrip}).client(t, c.list), time.Now()
			wantFault(t, errOf(client.List(t.Context(), ListQuery{Cursor: c.cursor})), api.CodeUnavailable, "", "cannot list")
			if got := time.Since(start); got != c.want {
				t.Errorf("%+v: got the error after %v, want %v", c, got, c.want)
			}
		})
	}
}

func TestWaitReturnsTheLatestStateUnlessTheHostHasStoppedResponding(t *testing.T) {
	for name, c := range map[string]struct {
		failures  []error
		timeout   time.Duration
		wantState string
	}{
		"never reached":     {[]error{errDown}, time.Second, ""},
		"briefly down":      {[]error{nil, errDown}, 3 * time.Second, api.StateWaiting},
		"down for too long": {[]error{nil, errDown}, 4 * time.Second, ""},
		"permanent failure": {[]error{nil, errors.New("malformed")}, time.Second, ""},
	} {
		withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
			f.fail(c.failures...)
			ctx, cancel := context.WithTimeout(ctx, c.timeout)
			defer cancel()
			job, err := f.client.Job(ctx, api.JobCall{ID: "mail", Wait: true})
			if job.State != c.wantState || (err == nil) != (c.wantState != "") {
				t.Errorf("%s: got the state %q and %v, want %q, or else an error", name, job.State, err, c.wantState)
			}
		})
	}
}

func TestEveryWaiterIsNotifiedAndThenForgotten(t *testing.T) {
	withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
		var waiters sync.WaitGroup
		for _, timeout := range []time.Duration{time.Second, time.Hour, time.Hour} {
			waiters.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, timeout)
				defer cancel()
				_, _ = f.client.Job(ctx, api.JobCall{ID: "mail", Wait: true})
			})
		}
		time.Sleep(20 * time.Second)
		close(f.finished)
		finished := time.Now()
		waiters.Wait()
		if late, left := time.Since(finished), len(f.client.waiters.byJob); late > 0 || left > 0 {
			t.Errorf("got a delay of %v and %d remaining jobs, want none", late, left)
		}
	})
}

func TestWaitPollsWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := &scriptedServers{roles: map[string]string{"a": "single"}}
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		_, _ = servers.client(t, "a").Job(ctx, api.JobCall{ID: "mail", Wait: true})
		if servers.requests < 10 || servers.requests > 12 {
			t.Errorf("got %d polls in 30 s, want 10 to 12", servers.requests)
		}
	})
}

func TestWaitForJob(t *testing.T) {
	const eventTime = watchTime + 10*time.Second // the watch has been renewed
	for name, c := range map[string]struct {
		event  func(*fixture)
		state  string
		code   api.Code
		within time.Duration
	}{
		"notified":          {func(f *fixture) { close(f.finished) }, api.StateDone, "", 0},
		"notification lost": {func(f *fixture) { f.fail(errDown, nil); close(f.finished) }, api.StateDone, "", maxPollInterval},
		"deadline":          {func(*fixture) {}, api.StateWaiting, "", time.Hour},
		"host down":         {func(f *fixture) { f.fail(errDown) }, "", api.CodeUnavailable, time.Hour},
		"agent stops":       {func(f *fixture) { f.stop() }, "", api.CodeUnreachable, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
				start := time.Now()
				time.AfterFunc(eventTime, func() { c.event(f) })
				job, err := f.client.Job(ctx, api.JobCall{ID: "mail", Wait: true})
				if late := time.Since(start) - eventTime; job.State != c.state || late < 0 || late > c.within {
					t.Errorf("%v after the event: got %+v, %v; want state %q within %v", late, job, err, c.state, c.within)
				}
				if c.code != "" {
					wantFault(t, err, c.code, "", "")
				}
				if c.state == api.StateDone && (string(job.Result) != "result" || !job.HasOptions) {
					t.Errorf("the job is incomplete: %+v", job)
				}
			})
		})
	}
}
