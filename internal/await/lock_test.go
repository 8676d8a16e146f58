package await

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestMutexExcludes(t *testing.T) {
	const workers, rounds = 8, 2000
	var mu Mutex
	var running sync.WaitGroup
	count := 0
	for range workers {
		running.Go(func() {
			for range rounds {
				mu.Lock()
				count++
				mu.Unlock()
			}
		})
	}
	running.Wait()
	if count != workers*rounds {
		t.Errorf("the count is %d, want %d", count, workers*rounds)
	}
}

func TestOnceLetsSimulatedTimePass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var once Once
		var running sync.WaitGroup
		calls := 0
		for range 3 {
			running.Go(func() {
				once.Do(func() {
					time.Sleep(time.Hour)
					calls++
				})
				if calls != 1 {
					t.Errorf("Do returned after %d calls, want 1", calls)
				}
			})
		}
		running.Wait()
	})
}
