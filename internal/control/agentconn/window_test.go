package agentconn

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const largestCall = api.MaxMessage + frame.Overhead

var testCapacity = load{calls: 1024, bytes: 16 << 20}

func sendTo(node, topic string) route {
	return routeOf(&frame.FromClient{Type: api.KindSend, Node: node, Topic: topic})
}

// fill acquires calls of one size until the next would have to wait, and returns their number.
func fill(w *window, node, topic string, size int) (n int) {
	for ; ; n++ {
		if _, ok := w.tryAcquire(sendTo(node, topic), size); !ok {
			return n
		}
	}
}

func TestSlowLanesLeaveRoomForOthers(t *testing.T) {
	for size, slowTopics := range map[int]int{128: 6, largestCall: 6} {
		w := newWindow(testCapacity, true)
		if n := fill(w, "slow", "t", size); n < 570 && n*size < 3<<20 {
			t.Errorf("one lane has only %d calls of %d bytes", n, size)
		}
		for topic := range slowTopics - 1 {
			if fill(w, "slow", "other"+strconv.Itoa(topic), size) == 0 {
				t.Errorf("after %d slow topics, another has no capacity for %d bytes", topic+1, size)
			}
		}
		for topic := range 2000 {
			fill(w, "slow", strconv.Itoa(topic), size)
		}
		if fill(w, "other", "t", size) == 0 {
			t.Errorf("another node has no capacity for %d bytes", size)
		}
	}
}

func TestCommandMayFillTheWindow(t *testing.T) {
	if n := fill(newWindow(testCapacity, false), "a", "t", 256); n != testCapacity.calls {
		t.Errorf("got %d calls, want %d", n, testCapacity.calls)
	}
}

func TestSlowNodeWithManyTopicsLeavesRoomForOthers(t *testing.T) {
	w := newWindow(testCapacity, true)
	for _, kind := range []string{api.KindSend, api.KindRequest, api.KindPush} {
		for topic := range 2000 {
			request := frame.FromClient{Type: kind, Node: "slow", Topic: strconv.Itoa(topic)}
			w.tryAcquire(routeOf(&request), largestCall)
		}
	}
	if first, second := fill(w, "a", "t", largestCall), fill(w, "b", "t", largestCall); first == 0 || second == 0 {
		t.Errorf("two other nodes have capacity for %d and %d large calls", first, second)
	}
}

func TestSmallCallsUseWhatLargeOnesLeave(t *testing.T) {
	w := newWindow(testCapacity, true)
	for node := range 20 {
		fill(w, strconv.Itoa(node), "t", largestCall)
	}
	if n := fill(w, "other", "t", 256); n < 500 {
		t.Errorf("another node has capacity for only %d small calls", n)
	}
}

// queue starts a call that is never released, and returns when it is admitted or waiting.
func queue(t *testing.T, w *window, to route, size int) {
	go w.acquire(t.Context(), nil, to, size)
	synctest.Wait()
}

// A handler may call another topic on its own node. If that call waited behind the calls to the handler, they would
// deadlock.
func TestIdleTopicIsAdmittedWhileOthersAreSlow(t *testing.T) {
	for _, size := range []int{256, 4 << 10, 64 << 10, largestCall} {
		synctest.Test(t, func(t *testing.T) {
			w := newWindow(testCapacity, true)
			for slow := 1; slow <= 9 || slow <= 63 && size < largestCall; slow++ {
				to := sendTo("a", strconv.Itoa(slow))
				fill(w, "a", to.topic, size)
				queue(t, w, to, size)
				ticket, ok := w.tryAcquire(sendTo("a", "idle"), 256)
				if !ok {
					t.Fatalf("a small call waits behind %d slow topics with calls of %d bytes", slow, size)
				}
				ticket.release()
			}
		})
	}
}

func TestIdleTopicIsAdmittedWhileOthersFillEvenly(t *testing.T) {
	for _, slow := range []int{8, 9, 24, 63} {
		synctest.Test(t, func(t *testing.T) {
			w := newWindow(testCapacity, true)
			for call := range 2400 {
				queue(t, w, sendTo("a", strconv.Itoa(call%slow)), 256)
			}
			if fill(w, "a", "idle", 256) == 0 {
				t.Errorf("a small call waits behind %d slow topics", slow)
			}
		})
	}
}

// keepBusy has each caller make calls of about 10 ms until ctx is done, and returns how many each has completed.
func keepBusy(ctx context.Context, w *window, callers, size int, to func(caller int) route) []int {
	completed := make([]int, callers)
	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() {
			for ctx.Err() == nil {
				if ticket, ok := w.acquire(ctx, nil, to(caller), size); ok {
					time.Sleep(10*time.Millisecond + time.Duration(caller)*time.Microsecond)
					ticket.release()
					completed[caller]++
				}
			}
		})
	}
	running.Wait()
	return completed
}

func TestHealthyTopicsKeepMovingWhileOthersAreSlow(t *testing.T) {
	for size, slowTopics := range map[int][]int{256: {1, 4, 9, 30}, 64 << 10: {1, 4, 9, 30}, largestCall: {1, 2, 5}} {
		for _, slow := range slowTopics {
			for _, healthy := range []int{1, 5, 9, 30} {
				synctest.Test(t, func(t *testing.T) {
					w := newWindow(testCapacity, true)
					for topic := range slow {
						fill(w, "a", "slow"+strconv.Itoa(topic), size)
					}
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					completed := 0
					for _, n := range keepBusy(ctx, w, 2*healthy, size, func(c int) route { return sendTo("a", strconv.Itoa(c/2)) }) {
						completed += n
					}
					if completed < 99 { // the rate of one call at a time
						t.Errorf("%d topics completed only %d calls of %d bytes while %d topics were slow", healthy, completed, size, slow)
					}
				})
			}
		}
	}
}

func TestSmallCallsStayConcurrentWhileOtherTopicsAreSlow(t *testing.T) {
	for _, size := range []int{16 << 10, 64 << 10, 128 << 10, 256 << 10, largestCall} {
		w := newWindow(testCapacity, true)
		for slow := 1; slow <= 3; slow++ {
			fill(w, "a", strconv.Itoa(slow), size)
			var tickets []ticket
			for range 100 {
				ticket, ok := w.tryAcquire(sendTo("a", "healthy"), 256)
				if !ok {
					t.Fatalf("only %d small calls fit with %d slow topics and calls of %d bytes", len(tickets), slow, size)
				}
				tickets = append(tickets, ticket)
			}
			for _, ticket := range tickets {
				ticket.release()
			}
		}
	}
}

func TestReleaseWakesItsOwnDestinationAmongManyBlockedOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, to := newWindow(testCapacity, true), sendTo("healthy", "t")
		ticket, _ := w.tryAcquire(to, 256)
		for node := range 500 {
			w.tryAcquire(sendTo(strconv.Itoa(node), "t"), 30<<10)
			queue(t, w, sendTo(strconv.Itoa(node), "t"), largestCall)
		}
		for range 20 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			previous := ticket
			time.AfterFunc(time.Second, previous.release)
			var ok bool
			ticket, ok = w.acquire(ctx, nil, to, 256)
			cancel()
			if !ok {
				t.Fatal("the call still waits after its lane has become idle")
			}
		}
	})
}

func TestSmallCallsDoNotStarveALargeOne(t *testing.T) {
	for name, to := range map[string]func(caller int) route{
		"one lane":        func(int) route { return sendTo("a", "large") },
		"50 topics":       func(caller int) route { return sendTo("a", strconv.Itoa(caller%50)) },
		"20 destinations": func(caller int) route { return sendTo(strconv.Itoa(caller%20), "t") },
	} {
		for _, size := range []int{256, 12 << 10, 64 << 10, 200 << 10} {
			synctest.Test(t, func(t *testing.T) {
				w := newWindow(testCapacity, true)
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				time.AfterFunc(50*time.Millisecond, func() {
					ticket, ok := w.acquire(ctx, nil, sendTo("a", "large"), largestCall)
					if !ok {
						t.Errorf("%s: the large call was not admitted among calls of %d bytes", name, size)
					}
					ticket.release()
					cancel()
				})
				keepBusy(ctx, w, 1200, size, to)
			})
		}
	}
}

func TestNoCallWaitsAlthoughItFits(t *testing.T) {
	random := testwait.Rand(t.Name())
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(load{calls: 16, bytes: 4 << 20}, true)
		var finish []context.CancelFunc
		for range 5000 {
			if len(finish) < 10+random.IntN(60) {
				to, size := sendTo(strconv.Itoa(random.IntN(2)), strconv.Itoa(random.IntN(10))), 1<<random.IntN(21)
				ctx, cancel := context.WithCancel(t.Context())
				finish = append(finish, cancel)
				go func() {
					ticket, _ := w.acquire(ctx, nil, to, size)
					<-ctx.Done()
					ticket.release()
				}()
			} else {
				i := random.IntN(len(finish))
				finish[i]()
				finish = slices.Delete(finish, i, i+1)
			}
			synctest.Wait()
			if hasWaiterThatFits(w) {
				t.Fatal("a call waits although it fits")
			}
		}
	})
}

func hasWaiterThatFits(w *window) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range w.lanes {
		if next := l.waiters.Front(); next != nil && w.fitsLocked(l, next.Value.(*waiter).size) {
			return true
		}
	}
	return false
}

// Callers with random lanes, sizes and deadlines never exceed the capacity, are all admitted eventually, and leak
// nothing.
func TestWindowInvariants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(testCapacity, true)
		var calls, bytes atomic.Int64
		var callers sync.WaitGroup
		random := rand.New(rand.NewPCG(1, 2))
		for range 5000 {
			to := sendTo(strconv.Itoa(random.IntN(1+random.IntN(256))), strconv.Itoa(random.IntN(128)))
			size, duration := 1<<random.IntN(21), time.Duration(random.IntN(100))*time.Millisecond
			givesUp := random.IntN(4) == 0
			callers.Go(func() {
				ctx := t.Context()
				if givesUp {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, duration)
					defer cancel()
				}
				ticket, ok := w.acquire(ctx, nil, to, size)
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
		if w.free != testCapacity || len(w.destinations)+len(w.lanes) != 0 || len(w.blocked) != 0 {
			t.Errorf("the idle window has %+v free, %d destinations and %d blocked", w.free, len(w.destinations), len(w.blocked))
		}
	})
}
