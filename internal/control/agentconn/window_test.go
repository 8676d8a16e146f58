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

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

var testCapacity = load{calls: 1024, bytes: 16 << 20}

func sendTo(node, topic string) route {
	return routeOf(&frame.FromClient{Type: api.KindSend, SendOptions: api.SendOptions{Node: node, Topic: topic}})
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

func TestSlowNodeWithManyTopicsLeavesRoomForOthers(t *testing.T) {
	w := newWindow(testCapacity)
	for _, kind := range []string{api.KindSend, api.KindRequest, api.KindPush} {
		for topic := range 2000 {
			request := frame.FromClient{Type: kind, SendOptions: api.SendOptions{Node: "slow", Topic: strconv.Itoa(topic)}}
			w.tryAcquire(routeOf(&request), largestCall)
		}
	}
	if first, second := fill(w, "a", "t", largestCall), fill(w, "b", "t", largestCall); first < 2 || second == 0 {
		t.Errorf("two other nodes have room for %d and %d large calls", first, second)
	}
}

func TestSmallCallsUseWhatLargeOnesLeave(t *testing.T) {
	w := newWindow(testCapacity)
	for node := range 20 {
		fill(w, strconv.Itoa(node), "t", largestCall)
	}
	if n := fill(w, "other", "t", 256); n < 500 {
		t.Errorf("another node has room for only %d small calls", n)
	}
}

// queue starts callers that never release their calls, and returns when each is admitted or waiting.
func queue(t *testing.T, w *window, to route, callers int) {
	for range callers {
		go w.acquire(t.Context(), nil, to, 256)
	}
	synctest.Wait()
}

// The handlers of the waiting calls may make such a call, and would then wait for themselves.
func TestFirstCallOfATopicPassesManyBlockedOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(testCapacity)
		for range 100 {
			for topic := range 3 * fewLanes {
				queue(t, w, sendTo("a", strconv.Itoa(topic)), 1)
			}
		}
		if fill(w, "a", "inner", 256) == 0 {
			t.Error("the call has to wait")
		}
	})
}

func TestReleaseWakesItsOwnDestinationAmongManyBlockedOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, to := newWindow(testCapacity), sendTo("healthy", "t")
		ticket, _ := w.tryAcquire(to, 256)
		for node := range 10 * maxProbes {
			w.tryAcquire(sendTo(strconv.Itoa(node), "t"), 30<<10)
			go w.acquire(t.Context(), nil, sendTo(strconv.Itoa(node), "t"), largestCall)
			synctest.Wait()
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
	for name, to := range map[string]func(caller string) route{
		"one lane":     func(string) route { return sendTo("a", "t") },
		"many topics":  func(caller string) route { return sendTo("a", caller) },
		"many targets": func(caller string) route { return sendTo(caller[:min(len(caller), 2)], "t") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWindow(testCapacity)
				loading, stop := context.WithTimeout(t.Context(), time.Second)
				defer stop()
				var callers sync.WaitGroup
				for caller := range 600 {
					callers.Go(func() {
						for loading.Err() == nil {
							if ticket, ok := w.acquire(loading, nil, to(strconv.Itoa(100+caller)), 64<<10); ok {
								time.Sleep(10*time.Millisecond + time.Duration(caller)*time.Microsecond)
								ticket.release()
							}
						}
					})
				}
				time.Sleep(100 * time.Millisecond)
				ticket, ok := w.acquire(loading, nil, to("large"), largestCall)
				if !ok {
					t.Error("the large call was not admitted")
				}
				ticket.release()
				stop()
				callers.Wait()
			})
		})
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
			to := sendTo(strconv.Itoa(random.IntN(1+random.IntN(4*maxProbes))), strconv.Itoa(random.IntN(2*maxLanes)))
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
		if w.free != testCapacity || len(w.destinations) != 0 || len(w.blocked) != 0 {
			t.Errorf("the idle window has %+v free, %d destinations and %d blocked", w.free, len(w.destinations), len(w.blocked))
		}
	})
}
