package sharedoutbox

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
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
			t.Errorf("the host received %+v", f.puts)
		}
	})
}

func TestFloorStaysAtTheOldestOpenStore(t *testing.T) {
	s := putSession{floor: 1, open: map[uint64]bool{}}
	slow := s.begin()
	s.finish(s.begin())
	third := s.begin()
	s.finish(slow)
	if fourth := s.begin(); third.Floor != slow.Number || fourth.Floor != third.Number {
		t.Errorf("got %+v and %+v", third, fourth)
	}
}

func TestOutcomeCoversAllAttempts(t *testing.T) {
	full := api.NewFault(api.CodeBusy, api.NotDelivered, "it is full (NOT DELIVERED)", nil)
	revoked := &cluster.LookupError{Err: cluster.ErrFailed, Refusal: cluster.Refusal{Node: "host", Reason: "has revoked it"}}
	for name, c := range map[string]struct {
		attempts      []error
		putErr        error
		code          api.Code
		outcome, text string
	}{
		"down":               {[]error{errDown}, nil, api.CodeUnavailable, api.NotDelivered, "at host is unavailable"},
		"misspelled":         {[]error{&unicast.Error{Err: cluster.ErrUnknownNode}}, nil, api.CodeUnavailable, api.NotDelivered, "compare --outbox-at"},
		"revoked":            {[]error{&unicast.Error{Err: revoked}}, nil, api.CodeUnavailable, api.NotDelivered, "host has revoked it"},
		"not hosting":        {[]error{&unicast.Error{Err: unicast.ErrNoListener}}, nil, api.CodeUnavailable, api.NotDelivered, "--outbox-at host"},
		"shutting down":      {[]error{nil}, api.Stopping(api.NotDelivered, nil), api.CodeUnavailable, api.NotDelivered, "at host"},
		"rejected":           {[]error{nil}, full, api.CodeBusy, api.NotDelivered, "at host: it is full"},
		"lost then down":     {[]error{errReplyLost, errDown}, nil, api.CodeUnavailable, api.Unknown, "may or may not"},
		"lost then rejected": {[]error{errReplyLost, nil}, full, api.CodeBusy, api.Unknown, "may or may not"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
				f.fail(c.attempts...)
				f.putErr = c.putErr
				wantFault(t, f.put(ctx, "mail"), c.code, c.outcome, c.text)
			})
		})
	}
}

func TestRetryIsNotRepeatedAfterALostReply(t *testing.T) {
	withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
		f.fail(errDown, errReplyLost, errReplyLost, nil)
		wantFault(t, errOf(f.client.Retry(ctx, "mail")), api.CodeUnavailable, api.Unknown, "retried")
		wantFault(t, errOf(f.client.Job(ctx, api.JobCall{ID: "mail", Action: api.JobRetry})), api.CodeUnavailable, api.Unknown, "retried")
		if f.changes != 2 {
			t.Errorf("two calls retried the job %d times", f.changes)
		}
	})
}

func TestListingReportsAnAbsentHostWithoutADeadline(t *testing.T) {
	withFixture(t, func(_ context.Context, t *testing.T, f *fixture) {
		f.fail(errDown)
		start := time.Now()
		wantFault(t, errOf(f.client.List(t.Context(), ListQuery{})), api.CodeUnavailable, "", "cannot list")
		if time.Since(start) > 3*time.Second {
			t.Errorf("it took %v", time.Since(start))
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
					t.Errorf("%v after the event: %+v, %v", late, job, err)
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
