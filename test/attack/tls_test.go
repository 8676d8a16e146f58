//go:build integration

package attack

import (
	"crypto/tls"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A peer that stalls in either the TLS or the SP handshake holds one slot until the handshake times out.
func TestMuteConnectionsTLS(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	const (
		slots     = 16
		strangers = 20
	)
	for _, tt := range []struct {
		name string
		does func(*rawConn, *target) // runs until the target closes the connection
	}{
		{"nothing", func(*rawConn, *target) {}},
		{"half a ClientHello", func(c *rawConn, _ *target) { _, _ = c.Write(clientHello(t)[:150]) }},
		{"no greeting", func(c *rawConn, to *target) { _ = c.startTLS(to) }},
		{"half a greeting", func(c *rawConn, to *target) {
			if c.startTLS(to) == nil {
				_, _ = c.Write(greeting(protoReq)[:5])
			}
		}},
		{"dripping", func(c *rawConn, _ *target) {
			for _, b := range clientHello(t) {
				if _, err := c.Write([]byte{b}); err != nil {
					return
				}
				time.Sleep(50 * time.Millisecond) // paces the bytes
			}
			t.Error("the target accepted the whole ClientHello, want a disconnect")
		}},
	} {
		besiege := func(t *testing.T, to *target) (hangUp func()) {
			var wg sync.WaitGroup
			var conns []*rawConn
			hangUp = func() {
				for _, c := range conns {
					_ = c.tcp.Close()
				}
				wg.Wait()
			}
			t.Cleanup(hangUp)
			for range strangers {
				c := connect(t, to, address(0))
				conns = append(conns, c)
				wg.Go(func() { tt.does(c, to) })
			}
			return hangUp
		}
		t.Run(tt.name+"/slots", func(t *testing.T) {
			t.Parallel()
			to := newTarget(t, targetSpec{TLS: true, MaxPending: slots})
			honest := newAsker(t, to)
			honest.baseline()
			base := to.settle()
			hangUp := besiege(t, to)
			to.waitFor("one network has half of the slots", func(st sp.Stats) bool {
				return st.Pending == slots/2 && st.Refused == strangers-slots/2
			})
			honest.check("during")
			hangUp()
			to.waitForBaseline(base)
			_ = connectAndGreet(t, to, address(0)).Close()
		})
		t.Run(tt.name+"/timeout", func(t *testing.T) {
			t.Parallel()
			to := newTarget(t, targetSpec{TLS: true, MaxPending: slots, HandshakeTimeout: 300 * time.Millisecond})
			base := to.settle()
			defer besiege(t, to)()
			r := to.waitFor("all connections are closed and counted", func(st sp.Stats) bool {
				return st.Pending == 0 && st.Refused+st.HandshakeFailed == strangers
			})
			if st := r.Stats; st.Accepted != 0 || st.Stall != st.HandshakeFailed {
				t.Errorf("got %+v, want no Accepted and Stall equal to HandshakeFailed", st)
			}
			to.checkLogRate(r)
			to.waitForBaseline(base) // although the client ends are still open
		})
	}
}

// A TLS listener immediately rejects non-TLS data, old TLS versions and the wrong SP protocol.
func TestGarbageGreetingsTLS(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	const strangers = 20
	over := func(said []byte) func(*rawConn, *target) {
		return func(c *rawConn, to *target) {
			if err := c.startTLS(to); err != nil {
				c.t.Error(err)
			}
			_, _ = c.Write(said)
		}
	}
	for _, tt := range []struct {
		name string
		does func(*rawConn, *target)
	}{
		{"SP without TLS", func(c *rawConn, _ *target) { c.send(greeting(protoReq)) }},
		{"HTTP", func(c *rawConn, _ *target) { c.send([]byte("GET / HTTP/1.1\r\nHost: example.org\r\n\r\n")) }},
		{"a record of 64 KiB", func(c *rawConn, _ *target) { c.send([]byte("\x16\x03\x01\xff\xff\x01\x00\xff\xfb")) }},
		{"an older TLS", func(c *rawConn, _ *target) {
			cfg := &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12}
			if err := tls.Client(c.tcp, cfg).Handshake(); err == nil {
				c.t.Error("the TLS 1.2 handshake succeeded")
			}
		}},
		{"HTTP over TLS", over([]byte("GET / HTTP/1.1\r\nHost: example.org\r\n\r\n"))},
		{"another protocol over TLS", over(greeting(protoPush))},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			to := newTarget(t, targetSpec{TLS: true})
			base := to.settle()
			for range strangers {
				c := connect(t, to, address(0))
				tt.does(c, to)
				c.waitClosed()
			}
			r := to.waitFor("all connections are closed and counted", func(st sp.Stats) bool {
				return st.Pending == 0 && st.HandshakeFailed == strangers
			})
			if st := r.Stats; st.Accepted != 0 || st.MessagesIn != 0 || st.Stall != 0 {
				t.Errorf("got %+v, want no Accepted, MessagesIn or Stall", st)
			}
			to.checkLogRate(r)
			to.waitForBaseline(base)
			if c := connectAndGreet(t, to, address(0)); !c.answered(1) {
				t.Error("an honest peer is not answered")
			}
		})
	}
}

// Oversized lengths and lengths without a body are handled over TLS as over TCP.
func TestLengthsTLS(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	const strangers = 10
	to := newTarget(t, targetSpec{TLS: true, Puller: true, MaxMessage: limit, StallTimeout: 2 * time.Second})
	_ = connectAndGreet(t, to, address(0)).Close()
	to.waitFor("the warm-up connection is closed", func(st sp.Stats) bool { return st.Accepted == 1 && st.Pipes == 0 })
	base := to.settle()
	for range strangers {
		c := connectAndGreet(t, to, address(0))
		c.send(length(1 << 62))
		c.waitClosed()
	}
	r := to.waitFor("all connections are closed and counted", func(st sp.Stats) bool { return st.Pipes == 0 && st.TooLarge == strangers })
	to.checkLogRate(r)

	for range strangers {
		connectAndGreet(t, to, address(0)).send(length(limit))
	}
	r = to.settle()
	if r.Stats.Stall > 0 {
		t.Skip("this machine is too slow to measure before the first disconnect")
	}
	each := (r.Heap - base.Heap) / strangers
	t.Logf("%d bytes held per connection", each)
	if each > 2*ahead+96<<10 { // allows for TLS buffers
		t.Errorf("got %d bytes held per connection, want at most %d", each, 2*ahead+96<<10)
	}
	to.waitFor("all connections are closed and counted", func(st sp.Stats) bool { return st.Pipes == 0 && st.Stall == strangers })
	to.waitForBaseline(base)
}

// The target does not buffer an endless handshake.
func TestEndlessHandshakeTLS(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	to := newTarget(t, targetSpec{TLS: true})
	base := to.settle()
	const strangers = 20
	record := append([]byte("\x16\x03\x01\x40\x00"), make([]byte, 16<<10)...)
	copy(record[5:], "\x01\xff\xff\xff") // the header of a 16 MiB ClientHello
	for range strangers {
		c := connect(t, to, address(0))
		for i := 0; ; i++ {
			if _, err := c.Write(record); err != nil {
				break
			}
			if i > 1000 {
				t.Fatal("the target accepted 16 MiB of a ClientHello")
			}
		}
		c.waitClosed()
	}
	r := to.waitFor("all connections are closed and counted", func(st sp.Stats) bool { return st.Pending == 0 && st.HandshakeFailed == strangers })
	if each := (r.Allocated - base.Allocated) / strangers; each > 512<<10 {
		t.Errorf("got %d bytes allocated per connection, want at most 512 KiB", each)
	}
	to.waitForBaseline(base)
}
