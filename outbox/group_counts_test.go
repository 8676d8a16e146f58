package outbox_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// backlog returns the counts of the only group.
func (f *farm) backlog() backlog.Jobs {
	f.t.Helper()
	groups, err := friend.Of(f.front).Backlog()
	if err != nil || len(groups) != 1 {
		f.t.Fatalf("Backlog = %+v, %v, want one group", groups, err)
	}
	return groups[0].Jobs
}

// wantAge checks the age of the oldest waiting job, as both Backlog and Oldest report it.
func (f *farm) wantAge(when string, least, most time.Duration) {
	f.t.Helper()
	var ofOutbox time.Duration
	if since, err := f.front.Oldest(); err != nil {
		f.t.Fatal(err)
	} else if !since.IsZero() {
		ofOutbox = time.Since(since)
	}
	for _, age := range []time.Duration{time.Duration(f.backlog().OldestSeconds * float64(time.Second)), ofOutbox} {
		if age < least || age > most {
			f.t.Fatalf("the age is %v %s, want %v to %v", age, when, least, most)
		}
	}
}

func TestAgeExcludesBackoff(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 4, func(context.Context, unicast.Message) error { return errors.New("no good") })
		id := f.put("@workers", "job", "fails", outbox.Options{})
		for range 120 {
			time.Sleep(time.Second)
			f.wantAge("while the worker is idle", 0, 100*time.Millisecond)
		}

		f.Stop("w1")
		if _, err := f.front.Retry(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		f.wantAge("a minute after the backoff", time.Minute, time.Minute+time.Second)

		f.restartFront(outbox.Config{})
		time.Sleep(10 * time.Second)
		f.wantAge("after a restart", 10*time.Second, 2*time.Minute)
	})
}

func TestJobInBackoffDoesNotHideAWaitingJob(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 4, func(_ context.Context, m unicast.Message) error {
			if m.Topic == "unserved" {
				return unicast.ErrNoListener
			}
			return errors.New("no good")
		})
		f.put("@workers", "job", "fails", outbox.Options{})
		time.Sleep(time.Minute)
		f.put("@workers", "unserved", "waits", outbox.Options{})
		time.Sleep(time.Minute)
		f.wantAge("with a job that no worker accepts", time.Minute, time.Minute+time.Second)
	})
}
