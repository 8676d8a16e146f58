package sp_test

import (
	"bytes"
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/sp"
)

func TestHandlersThatWaitBrieflyRunConcurrently(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const wait = 300 * time.Microsecond
		cfg := quiet(sp.Config{})
		rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
			time.Sleep(wait)
			return in.Body
		}, cfg)
		conn := newRequester(t, rep.URL(), cfg)
		begun := time.Now()
		var callers sync.WaitGroup
		for i := range 64 {
			callers.Go(func() {
				// Each size has a different kind of buffer, which must stay valid while later requests are read.
				body := bytes.Repeat([]byte{byte(i)}, []int{0, 10, 5 << 10, 40 << 10}[i%4])
				if reply, err := conn.Request(t.Context(), body); err != nil || !bytes.Equal(reply, body) {
					t.Errorf("request %d: got %d bytes and %v, want its own %d bytes", i, len(reply), err, len(body))
				}
			})
		}
		callers.Wait()
		if took := time.Since(begun); took > 64*wait/4 {
			t.Errorf("64 requests took %v, want little more than a round trip and %v", took, wait)
		}
	})
}

// Simulated time stands still during these waits, so no timer can start the second handler.
func TestHandlerThatWaitsDelaysNoOtherRequest(t *testing.T) {
	var lock sync.Mutex
	var isOver atomic.Bool
	for name, wait := range map[string]func(){
		"lock": func() {
			lock.Lock()
			defer lock.Unlock()
		},
		"CPU": func() {
			for !isOver.Load() {
				runtime.KeepAlive(&isOver)
			}
		},
	} {
		t.Run(name, simulated(func(t *testing.T) {
			lock.Lock()
			isOver.Store(false)
			rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
				if string(in.Body) == "first" {
					wait()
				} else {
					isOver.Store(true)
					lock.Unlock()
				}
				return in.Body
			}, sp.Config{})
			peer := dialRaw(t, rep.URL(), protoReq)
			peer.send(append(request(1, "first"), request(2, "second")...))
			for range 2 {
				_, err := peer.recv()
				must(t, err)
			}
		}))
	}
}
