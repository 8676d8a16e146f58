package agentconn

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

var testCapacity = load{calls: 1024, bytes: 16 << 20}

// fill acquires calls of one size until the next would have to wait, and returns their number.
func fill(w *window, node, topic string, size int) (n int) {
	for ; ; n++ {
		if _, ok := w.tryAcquire(destinationKey{name: node}, topic, size); !ok {
			return n
		}
	}
}

func TestSlowLanesLeaveRoomForOthers(t *testing.T) {
	for _, size := range []int{128, 1<<20 + 128} {
		w := newWindow(testCapacity)
		if n := fill(w, "slow", "t", size); n < 768 && n*size < 7<<20 {
			t.Errorf("one lane has only %d calls of %d bytes", n, size)
		}
		for topic := range 5 {
			if fill(w, "slow", "other"+strconv.Itoa(topic), size) == 0 {
				t.Errorf("after %d slow topics, another has no room for %d bytes", topic+1, size)
			}
		}
		for topic := range 2000 {
			fill(w, "slow", strconv.Itoa(topic), size)
		}
		if fill(w, "other", "t", size) == 0 {
			t.Errorf("another node has no room for %d bytes", size)
		}
	}
}

func TestManyOwnerKeysLeaveRoomForOthers(t *testing.T) {
	const size = 1<<20 + 128
	w := newWindow(testCapacity)
	for owner := range 2000 {
		w.tryAcquire(destinationKey{name: "@g", byOwner: true}, strconv.Itoa(owner), size)
	}
	if first, second := fill(w, "slow", "t", size), fill(w, "other", "t", size); first < 2 || second == 0 {
		t.Errorf("two other nodes have room for %d and %d large calls", first, second)
	}
}

// Callers with random lanes, sizes and deadlines never exceed the capacity, all get their turn, and leave nothing behind.
func TestWindowInvariants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(testCapacity)
		var calls, bytes atomic.Int64
		var callers sync.WaitGroup
		random := rand.New(rand.NewPCG(1, 2))
		for range 5000 {
			key, topic := destinationKey{name: strconv.Itoa(random.IntN(8))}, strconv.Itoa(random.IntN(3))
			size, duration := 1<<random.IntN(21), time.Duration(random.IntN(100))*time.Millisecond
			givesUp := random.IntN(4) == 0
			callers.Go(func() {
				ctx := t.Context()
				if givesUp {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, duration)
					defer cancel()
				}
				ticket, ok := w.acquire(ctx, nil, key, topic, size)
				if !ok {
					return
				}
				if c, b := calls.Add(1), bytes.Add(int64(size)); c > int64(testCapacity.calls) || b > int64(testCapacity.bytes) {
					t.Errorf("%d calls with %d bytes are in flight", c, b)
				}
				time.Sleep(duration)
				calls.Add(-1)
				bytes.Add(-int64(size))
				ticket.release()
			})
		}
		callers.Wait() // synctest reports a deadlock if a caller is never admitted
		if w.free != testCapacity || len(w.destinations) != 0 || len(w.blocked) != 0 {
			t.Errorf("the idle window has %+v free, %d destinations and %d blocked", w.free, len(w.destinations), len(w.blocked))
		}
	})
}
