//go:build integration

package attack

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// One connection may make a target hold one message of up to limit bytes, plus a little read-ahead.
const (
	limit = 4 << 20
	ahead = 64 << 10
)

// A length over the limit closes the connection before the body is allocated.
func TestOversizedLengthClosesConnection(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name   string
		puller bool
		length uint64
	}{
		{"2^62", true, 1 << 62},
		{"2^64-1", true, 1<<64 - 1},
		{"limit+1", true, limit + 1},
		{"2^62 for a request", false, 1 << 62},
		{"limit+1 for a request", false, limit + 8*4 + 1}, // allows for the longest possible header
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			const strangers = 20
			to := newTarget(t, targetSpec{Puller: tt.puller, MaxMessage: limit})
			base := to.settle()
			for range strangers {
				c := connectAndGreet(t, to, address(0))
				c.send(append(length(tt.length), make([]byte, 100)...))
				c.waitClosed()
			}
			r := to.waitFor("all connections are closed and counted", func(st sp.Stats) bool { return st.Pipes == 0 && st.TooLarge == strangers })
			if each := (r.Allocated - base.Allocated) / strangers; each > 2*ahead {
				t.Errorf("got %d bytes allocated per connection, want at most %d", each, 2*ahead)
			}
			if st := r.Stats; st.MessagesIn != 0 || st.Stall != 0 {
				t.Errorf("got %+v, want no MessagesIn or Stall", st)
			}
			to.checkLogRate(r)
			to.waitForBaseline(base)
		})
	}
}

// An announced length alone allocates little memory, and the target holds only one copy of a partial body.
func TestLengthWithoutABody(t *testing.T) {
	t.Parallel()
	const strangers = 10
	claim := func(limit, sent int) []byte { return append(length(uint64(limit)), make([]byte, sent)...) }
	for _, tt := range []struct {
		name  string
		limit int
		sent  []byte
		most  int64 // bytes held per connection, excluding its fixed cost
	}{
		{"half a length", limit, length(limit)[:4], ahead},
		{"no body", limit, claim(limit, 0), 2 * ahead},
		{"a byte", limit, claim(limit, 1), 2 * ahead},
		{"half a body", limit, claim(limit, limit/2), limit + ahead},
		{"all but a byte", limit, claim(limit, limit-1), limit + ahead},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			to := newTarget(t, targetSpec{Puller: true, MaxMessage: tt.limit, StallTimeout: 2 * time.Second})
			_ = connectAndGreet(t, to, address(0)).Close() // triggers one-time allocations
			to.waitFor("the warm-up connection is closed", func(st sp.Stats) bool { return st.Accepted == 1 && st.Pipes == 0 })
			base := to.settle()
			began := time.Now()
			var conns []*rawConn
			for range strangers {
				c := connectAndGreet(t, to, address(0))
				c.send(tt.sent)
				conns = append(conns, c)
			}
			held := int64(-1)
			for {
				before := to.look()
				r := to.settle()
				if r.Stats.Stall > 0 {
					break
				}
				// A body that grows during the collections leaves its smaller buffer in a pool, where it would count.
				if r.Allocated-before.Allocated < ahead {
					held = (r.Heap - base.Heap) / strangers // the last sample includes all the data
				}
				time.Sleep(300 * time.Millisecond)
				if time.Since(began) > soon {
					t.Fatalf("no connection was closed as stalled: %+v", r.Stats)
				}
			}
			if held < 0 {
				t.Skip("this machine is too slow to measure before the first disconnect")
			}
			t.Logf("%d bytes held per connection", held)
			// Allow for the fixed cost of a connection and for heap noise. A second copy of the body would double the
			// result.
			if most := tt.most + 32<<10 + tt.most/16; held > most {
				t.Errorf("got %d bytes held per connection, want at most %d", held, most)
			}
			for _, c := range conns {
				c.waitClosed()
			}
			r := to.waitFor("all connections are closed and counted", func(st sp.Stats) bool { return st.Pipes == 0 && st.Stall == strangers })
			if r.Stats.MessagesIn != 0 || r.Stats.TooLarge != 0 {
				t.Errorf("got %+v, want no MessagesIn or TooLarge", r.Stats)
			}
			to.checkLogRate(r)
			to.waitForBaseline(base)
		})
	}
}

func TestTricklingPeerIsDisconnected(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	const timeout = time.Second
	for _, tt := range []struct {
		name  string
		begin []byte // sent right after the handshake; nil skips the handshake
		drip  []byte
		pause time.Duration
	}{
		{"greeting", nil, greeting(protoPush), 800 * time.Millisecond},
		{"length", []byte{}, length(1 << 10), 800 * time.Millisecond},
		{"body", length(1 << 10), make([]byte, 200), 100 * time.Millisecond},
		{"second message", append(frame([]byte("first")), length(1<<10)...), make([]byte, 200), 100 * time.Millisecond},
		{"end of a large body", append(length(1<<20), make([]byte, 1<<20-1<<10)...), make([]byte, 200), 100 * time.Millisecond},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			spec := targetSpec{Puller: true, StallTimeout: timeout}
			if tt.begin == nil {
				spec.HandshakeTimeout = timeout
			}
			to := newTarget(t, spec)
			var honest *rawConn
			tries := uint64(0)
			testwait.For(t, "an honest handshake within the timeout", func() bool {
				honest = connect(t, to, address(0))
				_ = greet(honest, to)
				tries++
				return to.waitFor("the handshake is counted", func(st sp.Stats) bool { return uint64(st.Pipes)+st.Stall == tries }).Stats.Pipes == 1
			})
			base := to.settle()
			began := time.Now()
			var c *rawConn
			if tt.begin == nil {
				c = connect(t, to, address(0))
			} else {
				c = connectAndGreet(t, to, address(0))
				c.send(tt.begin)
			}
			c.trickle(tt.drip, tt.pause)
			if d := time.Since(began); d < timeout {
				t.Errorf("disconnected after %v, want at least %v", d, timeout)
			} else {
				t.Logf("disconnected after %v", d)
			}
			r := to.waitFor("the connection is closed and counted", func(st sp.Stats) bool {
				return st.Pipes == 1 && st.Pending == 0 && st.Stall == tries
			})
			if failed := r.Stats.HandshakeFailed; failed != 0 && tt.begin != nil || failed != tries && tt.begin == nil {
				t.Errorf("got %+v, want HandshakeFailed to count only the stalled handshakes", r.Stats)
			}
			to.checkLogRate(r)
			to.waitForBaseline(base)

			// An idle connection does not count as stalled.
			before := to.look().Stats.MessagesIn
			honest.send(frame([]byte("hello")))
			to.waitFor("the honest peer's message arrives", func(st sp.Stats) bool { return st.MessagesIn == before+1 })
		})
	}
}
