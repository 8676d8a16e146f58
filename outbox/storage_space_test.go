package outbox_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func TestOnlyResultsThatOutgrowTheirJobsWaitForDiskSpace(t *testing.T) {
	for name, c := range map[string]struct {
		body, result int
		want         outbox.JobState
	}{
		"tiny result of a tiny job":   {1, 2, outbox.JobDone},
		"small result of a tiny job":  {1, 900, outbox.JobWaiting},
		"large result of a large job": {50_000, 50_000, outbox.JobDone},
	} {
		t.Run(name, func(t *testing.T) {
			onServers(t, func(_ *testing.T, s *servers) {
				id := s.store(strings.Repeat("x", c.body), outbox.Options{Result: true})
				s.log.DisksAreFull.Store(true)
				cfg := s.config("w1")
				cfg.Handler = unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return make([]byte, c.result), nil })
				s.enter(cfg)
				s.expectAfter(time.Minute, id, c.want)
				s.log.DisksAreFull.Store(false)
				s.expectAfter(time.Minute, id, outbox.JobDone)
			})
		})
	}
}

func TestErrorsAreShortenedWhileDiskSpaceIsShort(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		long := strings.Repeat("é", 200)
		s.worker("w1", 1, func(context.Context, unicast.Message) error { return errors.New(long) })
		before := s.store("x", outbox.Options{Attempts: 1})
		if job := s.expectAfter(time.Minute, before, outbox.JobFailed); !strings.Contains(job.Text, long) {
			t.Errorf("with enough space, the error is %q, want the full text", job.Text)
		}
		during := s.store("x", outbox.Options{Attempts: 1, At: time.Now().Add(time.Second)})
		s.log.DisksAreFull.Store(true)
		if job := s.expectAfter(time.Minute, during, outbox.JobFailed); len(job.Text) > 80 || !strings.HasSuffix(job.Text, "é...") {
			t.Errorf("without space, the error is %q, want at most 80 bytes ending in \"...\"", job.Text)
		}
	})
}

func TestFailingJobsStayWithinTheDisksCapacity(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		const capacity = 64 << 10
		s.log.Capacity.Store(capacity)
		var stored uint64
		for ; stored < capacity; stored++ {
			_, err := friend.Of(s.front).Put(t.Context(), "@workers", "job", nil, outbox.Options{Attempts: 3}, wiring.PutOptions{Origin: "web1"})
			if errors.Is(err, outbox.ErrDiskFull) {
				break
			} else if err != nil {
				t.Fatal(err)
			}
		}
		checkSize := func() {
			if size := s.log.Size(); size > capacity && !t.Failed() {
				t.Errorf("%d jobs have grown to %d bytes, want at most 64 KiB", stored, size)
			}
		}
		s.worker("worker-5d8f7c9b6d-x2k4p", 1, func(context.Context, unicast.Message) error {
			checkSize()
			return errors.New(strings.Repeat("x", 500))
		})
		s.flush(time.Hour)
		checkSize()
		if dead := s.front.Stats().Dead; stored < 100 || dead != stored {
			t.Errorf("%d of %d jobs are dead letters, want all of at least 100", dead, stored)
		}
	})
}

func TestFirstResultMayUseReservedSpace(t *testing.T) {
	onServers(t, func(_ *testing.T, s *servers) {
		first := s.store("x", outbox.Options{Result: true})
		for range 100 {
			s.putFrom("web1", "unserved", "x", outbox.Options{At: time.Now().Add(time.Hour)})
		}
		s.log.Capacity.Store(s.log.Size())
		cfg := s.config("w1")
		cfg.Handler = unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return make([]byte, 900), nil })
		s.enter(cfg)
		s.expectAfter(time.Minute, first, outbox.JobDone)
	})
}
