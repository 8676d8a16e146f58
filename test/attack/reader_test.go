//go:build integration

package attack

import (
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/sp"
)

// Peers request large replies and read them very slowly or not at all. The target disconnects them, limits their
// memory as configured until then, and keeps serving others.
func TestReaderThatStops(t *testing.T) {
	t.Parallel()
	const (
		strangers = 4
		questions = 200 // per connection
		answer    = 1 << 20
		queue     = 4 << 20
		inFlight  = 4
		timeout   = time.Second
	)
	for _, tt := range []struct {
		name  string
		tls   bool
		pause time.Duration // between the bytes read; 0 reads none
	}{
		{"reads nothing", false, 0},
		{"reads slowly", false, 50 * time.Millisecond},
		{"over TLS", true, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			to := newTarget(t, targetSpec{
				TLS: tt.tls, ReplySize: answer, MaxMessage: answer, QueueBytes: queue, InFlight: inFlight, StallTimeout: timeout,
			})
			honest := newAsker(t, to)
			honest.baseline()
			base := to.settle()

			began := time.Now()
			stop := make(chan struct{})
			var wg sync.WaitGroup
			hangUp := sync.OnceFunc(func() {
				close(stop)
				wg.Wait()
			})
			defer hangUp()
			for range strangers {
				c := connect(t, to, address(0))
				_ = c.tcp.SetReadBuffer(4 << 10)
				if err := c.startTLS(to); err != nil {
					t.Fatal(err)
				}
				if err := greet(c, to); err != nil {
					t.Fatal(err)
				}
				for id := range uint32(questions) {
					c.send(request(id, nil))
				}
				wg.Go(func() { c.readSlowly(tt.pause, stop) })
			}
			var held int64
			for to.look().Stats.Stall == 0 {
				if r := to.settle(); r.Stats.Stall == 0 {
					held = r.Heap - base.Heap // the last sample excludes short-lived garbage
				}
				if time.Since(began) > soon {
					t.Fatalf("no connection was closed as stalled: %+v", to.look().Stats)
				}
				time.Sleep(200 * time.Millisecond)
			}
			t.Logf("%.1f MiB held per connection", float64(held)/strangers/(1<<20))
			if held > strangers*(queue+inFlight*answer+1<<20) {
				t.Errorf("got %d bytes held, want no more than the queues and in-flight replies", held)
			}
			r := to.waitFor("all connections are closed and counted", func(st sp.Stats) bool {
				return st.Pipes == 1 && st.Stall == strangers && st.RepliesLost >= strangers
			})
			if d := time.Since(began); d < timeout {
				t.Errorf("all connections were closed after %v, want at least %v", d, timeout)
			}
			honest.check("during")
			to.checkLogRate(r)
			to.waitForBaseline(base) // although the client ends are still open
			hangUp()
			honest.check("after")
		})
	}
}

// readSlowly reads one byte per pause, or nothing if pause is 0.
func (c *rawConn) readSlowly(pause time.Duration, stop <-chan struct{}) {
	if pause == 0 {
		<-stop
		return
	}
	tick := time.NewTicker(pause)
	defer tick.Stop()
	for {
		if _, err := c.Read(make([]byte, 1)); err != nil {
			return
		}
		select {
		case <-tick.C:
		case <-stop:
			return
		}
	}
}
