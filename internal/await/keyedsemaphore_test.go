package await

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestKeyedSemaphoreLimitsEachKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s KeyedSemaphore[string]
		var releases []func(error)
		for _, key := range []string{"a", "a", "b"} {
			release, err := s.Acquire(t.Context(), key, 2)
			if err != nil {
				t.Fatal(err)
			}
			releases = append(releases, release)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := s.Acquire(ctx, "a", 2); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a third holder of two slots: got %v, want DeadlineExceeded", err)
		}
		for _, release := range releases {
			release(nil)
		}
		if len(s.queues) != 0 {
			t.Errorf("%d unused keys remain", len(s.queues))
		}
	})
}

func TestKeyedSemaphorePassesAFailureOnlyToCurrentWaiters(t *testing.T) {
	for _, failure := range []error{nil, errors.New("unreachable")} {
		synctest.Test(t, func(t *testing.T) {
			var s KeyedSemaphore[string]
			use := func(want error) {
				release, err := s.Acquire(t.Context(), "a", 1)
				if err != want {
					t.Errorf("got %v, want %v", err, want)
				}
				if err == nil {
					release(nil)
				}
			}
			release, _ := s.Acquire(t.Context(), "a", 1)
			for range 3 {
				go use(failure)
			}
			synctest.Wait()
			release(failure)
			use(nil)
			synctest.Wait()
		})
	}
}
