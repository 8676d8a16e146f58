package sp_test

import (
	"context"
	"math/rand/v2"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

func TestThousandConnectionsLeakNothing(t *testing.T) {
	rep := newReplier(t, echo, sp.Config{})
	pull := newPuller(t, func(context.Context, sp.Inbound) {}, sp.Config{})
	use := func() {
		req, err := sp.DialRequestConn(within(t, soon), rep.URL(), quiet(sp.Config{}))
		if err != nil {
			t.Error(err)
			return
		}
		push, err := sp.DialPushConn(within(t, soon), pull.URL(), quiet(sp.Config{}))
		if err != nil {
			t.Error(err)
			return
		}
		if _, err := req.Request(within(t, soon), []byte("x")); err != nil {
			t.Error(err)
		}
		if err := push.Send(within(t, soon), []byte("x")); err != nil {
			t.Error(err)
		}
		_ = req.Close()
		_ = push.Close()
	}
	use()
	settled := func() bool { return rep.Stats().Pipes == 0 && pull.Stats().Pipes == 0 }
	testwait.For(t, "the warm-up connections are closed", settled)
	runtime.GC()
	goroutines, files := runtime.NumGoroutine(), openFiles(t)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 125 {
				use()
			}
		})
	}
	wg.Wait()
	testwait.For(t, "all have gone", settled)
	testwait.For(t, "the goroutines end", func() bool { return runtime.NumGoroutine() <= goroutines })
	testwait.For(t, "the files are closed", func() bool { return openFiles(t) <= files })
}

func TestGarbageHandshakesAreRejected(t *testing.T) {
	rep := newReplier(t, echo, sp.Config{})
	req := newRequester(t, rep.URL(), sp.Config{})
	inputs := []string{"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "\x16\x03\x01\x02\x00\x01\x00\x01", "", "\x00SP", "\x00SP\x00\x00\x50\x00\x00", strings.Repeat("\xff", 10000)}
	r := rand.New(rand.NewPCG(1, 2))
	for range 50 {
		b := make([]byte, 8+r.IntN(20))
		for i := range b {
			b[i] = byte(r.Uint32())
		}
		inputs = append(inputs, string(b))
	}
	for _, in := range inputs {
		c := dialTCP(t, rep.URL())
		_, _ = c.Write([]byte(in))
		if len(in) < 8 {
			_ = c.Close()
			continue
		}
		_ = (&rawConn{c, t}).waitClosed() // waits for the listener to disconnect
	}
	testwait.For(t, "all are counted", func() bool {
		st := rep.Stats()
		return st.HandshakeFailed == uint64(len(inputs)) && st.Pending == 0 && st.Pipes == 1
	})
	if _, err := req.Request(within(t, soon), nil); err != nil {
		t.Error(err)
	}
}

// Peers that never send a handshake hold a limited number of slots for a limited time, and do not affect established
// connections.
func TestSilentHandshakesAreBounded(t *testing.T) {
	simulate(t, func(t *testing.T) {
		rep := newReplier(t, echo, sp.Config{MaxPending: 16, HandshakeTimeout: 500 * time.Millisecond})
		req := newRequester(t, rep.URL(), sp.Config{})
		base := runtime.NumGoroutine()
		for range 200 {
			dialTCP(t, rep.URL())
			if st := rep.Stats(); st.Pending > 8 { // one network gets half of MaxPending
				t.Fatalf("stats = %+v, want Pending at most 8", st)
			}
		}
		if n := runtime.NumGoroutine() - base; n > 16 {
			t.Errorf("silent peers use %d goroutines, want at most 16", n)
		}
		if _, err := req.Request(within(t, soon), nil); err != nil {
			t.Error(err)
		}
		testwait.For(t, "all are counted and gone", func() bool {
			st := rep.Stats()
			return st.Pending == 0 && st.Refused > 0 && st.Refused+st.HandshakeFailed == 200 && st.Stall == st.HandshakeFailed
		})
		newRequester(t, rep.URL(), sp.Config{}) // slots are free again
	})
}

// Many well-behaved peers from one address are all accepted, although they exceed the handshake slots guaranteed to
// one network.
func TestConcurrentDialsFromOneAddressAreAccepted(t *testing.T) {
	rep := newReplier(t, echo, sp.Config{})
	var wg sync.WaitGroup
	for range 60 {
		wg.Go(func() {
			req, err := sp.DialRequestConn(within(t, soon), rep.URL(), quiet(sp.Config{}))
			if err != nil {
				t.Error(err)
				return
			}
			_ = req.Close()
		})
	}
	wg.Wait()
	testwait.For(t, "all were let in", func() bool { return rep.Stats().Accepted == 60 })
}

func TestMaxPipes(t *testing.T) {
	log, text := logged()
	rep := newReplier(t, echo, sp.Config{MaxPipes: 5, Logger: log})
	var reqs []*sp.RequestConn
	for range 3 { // one network gets half of MaxPipes
		reqs = append(reqs, newRequester(t, rep.URL(), sp.Config{}))
	}
	testwait.For(t, "three are in", func() bool { return rep.Stats().Pipes == 3 })
	if req, err := sp.DialRequestConn(within(t, soon), rep.URL(), quiet(sp.Config{})); err == nil {
		testwait.Receive(t, "the fourth is closed", req.Done())
		_ = req.Close()
	}
	testwait.For(t, "counted", func() bool { return rep.Stats().Refused == 1 })
	testwait.For(t, "logged", func() bool { return strings.Contains(text(), "too many connections from one network") })
	_ = reqs[0].Close()
	testwait.For(t, "one left", func() bool { return rep.Stats().Pipes == 2 })
	req := newRequester(t, rep.URL(), sp.Config{})
	if _, err := req.Request(within(t, soon), nil); err != nil {
		t.Error(err)
	}
}

// A peer that stalls in the middle of a message is disconnected. An idle peer is not.
func TestStalledMessage(t *testing.T) {
	t.Parallel()
	for name, begin := range map[string][]byte{
		"in the length": {0, 0, 0},
		"no body":       {0, 0, 0, 0, 0, 0, 1, 0},
		"half a body":   append([]byte{0, 0, 0, 0, 0, 0, 1, 0}, make([]byte, 100)...),
	} {
		t.Run(name, func(t *testing.T) {
			pull := newPuller(t, func(context.Context, sp.Inbound) {}, sp.Config{StallTimeout: 200 * time.Millisecond})
			silent := dialRaw(t, pull.URL(), protoPush)
			c := dialRaw(t, pull.URL(), protoPush)
			c.send(begin)
			_ = c.waitClosed()
			testwait.For(t, "counted", func() bool { st := pull.Stats(); return st.Stall == 1 && st.Pipes == 1 })
			silent.send(frame([]byte("hello")))
			testwait.For(t, "the idle peer's message arrives", func() bool { return pull.Stats().MessagesIn == 1 })
		})
	}
}

// A closed connection keeps its slot while its handler runs, so reconnecting cannot exceed the limit.
func TestReconnectingDoesNotPileUp(t *testing.T) {
	release := make(chan struct{})
	pull := newPuller(t, func(context.Context, sp.Inbound) { <-release }, sp.Config{MaxPipes: 10})
	for range 5 {
		c := dialRaw(t, pull.URL(), protoPush)
		before := pull.Stats().Handling
		c.send(frame(make([]byte, 1000)))
		testwait.For(t, "it is being handled", func() bool { return pull.Stats().Handling > before })
		_ = c.Close()
	}
	c := dialTCP(t, pull.URL())
	_, _ = c.Write(greeting(protoPush))
	_ = (&rawConn{c, t}).waitClosed()
	if st := pull.Stats(); st.Pipes != 5 || st.Handling != 5 || st.Refused != 1 {
		t.Errorf("stats = %+v, want Pipes 5, Handling 5 and Refused 1", st)
	}
	close(release)
	testwait.For(t, "all connections are closed", func() bool { return pull.Stats().Pipes == 0 })
}

// The listener is closed while peers are at every stage of connecting.
func TestCloseWhilePeersConnect(t *testing.T) {
	for range 30 {
		rep, err := sp.ListenReplier(anyPort, echo, quiet(sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		addr := strings.TrimPrefix(rep.URL(), "tcp://")
		var wg sync.WaitGroup
		for i := range 6 {
			wg.Go(func() {
				for {
					c, err := net.Dial("tcp", addr)
					if err != nil {
						return
					}
					if i%3 > 0 {
						_, _ = c.Write(greeting(protoReq))
					}
					if i%3 > 1 {
						_, _ = c.Write(request(1, "x"))
					}
					_ = c.Close()
				}
			})
		}
		testwait.For(t, "some arrived", func() bool { return rep.Stats().Accepted > 3 })
		_ = rep.Close()
		wg.Wait()
	}
}
