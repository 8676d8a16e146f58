package netconn

import (
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestFIFOLockIsGrantedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var direction fifoLock
		direction.tryTake()
		var order []int
		var callers sync.WaitGroup
		for i, timeout := range []time.Duration{time.Hour, time.Second, time.Hour} {
			callers.Go(func() {
				if direction.take(nil, time.After(timeout)) {
					order = append(order, i)
					direction.release()
				}
			})
			synctest.Wait()
		}
		time.Sleep(time.Minute)
		direction.release()
		callers.Wait()
		if !slices.Equal(order, []int{0, 2}) || !direction.tryTake() {
			t.Errorf("got order %v and lock state %d, want [0 2] and a free lock", order, direction.state.Load())
		}
	})
}

// Half of the goroutines cancel their wait immediately, which races with the handover of the lock.
func TestFIFOLockIsExclusiveAndNeverLost(t *testing.T) {
	var direction fifoLock
	stopped := make(chan struct{})
	close(stopped)
	holders := 0
	var callers sync.WaitGroup
	for i := range 8 {
		stop := []chan struct{}{nil, stopped}[i%2]
		callers.Go(func() {
			for range 2000 {
				if !direction.tryTake() && !direction.take(stop, nil) {
					continue
				}
				holders++
				runtime.Gosched()
				if holders != 1 {
					t.Errorf("%d goroutines hold the lock, want 1", holders)
				}
				holders--
				direction.release()
			}
		})
	}
	callers.Wait()
	if !direction.tryTake() {
		t.Error("the lock is still held after all goroutines have finished")
	}
}
