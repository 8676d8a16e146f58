package sp_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

func TestRequestReply(t *testing.T) {
	rep := newReplier(t, echo, sp.Config{})
	req := newRequester(t, rep.URL(), sp.Config{})
	for _, n := range []int{0, 1, 64, 9000, 65536, 1 << 20, sp.DefaultMaxMessage} {
		body := bytes.Repeat([]byte{byte(n), 1}, n/2+1)[:n]
		reply, err := req.Request(within(t, soon), body)
		if err != nil || !bytes.Equal(reply, body) {
			t.Errorf("sent %d bytes, got %d back, %v", n, len(reply), err)
		}
	}
	testwait.For(t, "all is counted", func() bool {
		st := rep.Stats()
		return st.MessagesIn == 7 && st.MessagesOut == 7 && st.Accepted == 1 && st.Pipes == 1 && st.Handling == 0
	})
}

func TestReplierReportsRemoteAddress(t *testing.T) {
	got := make(chan net.Addr, 1)
	rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
		got <- in.Remote
		return []byte{}
	}, sp.Config{})
	c := dialRaw(t, rep.URL(), protoReq)
	c.send(request(1, "x"))
	if a := <-got; a.String() != c.LocalAddr().String() {
		t.Errorf("remote is %v, want %v", a, c.LocalAddr())
	}
	if reply, err := c.recv(); err != nil || string(reply) != "\x80\x00\x00\x01" {
		t.Errorf("got % x, %v, want an empty reply", reply, err)
	}
}

func TestReplierNilIsNoReply(t *testing.T) {
	rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
		if string(in.Body) == "hush" {
			return nil
		}
		return in.Body
	}, sp.Config{InFlight: 1})
	c := dialRaw(t, rep.URL(), protoReq)
	c.send(append(request(1, "hush"), request(2, "speak")...))
	if reply, err := c.recv(); err != nil || string(reply) != "\x80\x00\x00\x02speak" {
		t.Errorf("got %q, %v, want the reply to request 2", reply, err)
	}
}

// Devices prepend their pipe IDs to the request ID, and the reply must carry them back.
func TestReplierKeepsBacktrace(t *testing.T) {
	rep := newReplier(t, echo, sp.Config{})
	c := dialRaw(t, rep.URL(), protoReq)
	trace := []byte("\x00\x00\x00\x05\x00\x00\x01\x06\x80\x00\x00\x07")
	c.send(frame(trace, []byte("body")))
	if reply, err := c.recv(); err != nil || string(reply) != string(trace)+"body" {
		t.Errorf("got % x, %v, want the backtrace and the body", reply, err)
	}
	// A request with too many hops is dropped without closing the connection, which other clients of the device
	// share.
	c.send(frame(bytes.Repeat([]byte{0, 0, 0, 9}, 9), trace))
	c.send(request(8, "after"))
	if reply, err := c.recv(); err != nil || string(reply) != "\x80\x00\x00\x08after" {
		t.Errorf("got % x, %v, want the reply to request 8", reply, err)
	}
	if st := rep.Stats(); st.Malformed != 1 {
		t.Errorf("stats = %+v, want Malformed 1", st)
	}
}

func TestReplierDisconnectsOnInvalidFrames(t *testing.T) {
	log, text := logged()
	rep := newReplier(t, echo, sp.Config{MaxMessage: 1000, Logger: log})
	for _, c := range []struct {
		name  string
		frame []byte
		count func(sp.Stats) uint64
	}{
		{"no id", frame([]byte("abc")), func(s sp.Stats) uint64 { return s.Malformed }},
		{"no final id", frame([]byte("\x00\x00\x00\x01")), func(s sp.Stats) uint64 { return s.Malformed }},
		{"too large", []byte{0, 0, 0, 0, 0, 1, 0, 0}, func(s sp.Stats) uint64 { return s.TooLarge }},
		{"negative length", []byte{255, 0, 0, 0, 0, 0, 0, 0}, func(s sp.Stats) uint64 { return s.TooLarge }},
		{"oversized body within the header allowance", request(1, strings.Repeat("x", 1001)), func(s sp.Stats) uint64 { return s.TooLarge }},
	} {
		before := c.count(rep.Stats())
		raw := dialRaw(t, rep.URL(), protoReq)
		raw.send(c.frame)
		if _, err := raw.recv(); err == nil {
			t.Errorf("%s: got a reply, want a disconnect", c.name)
		}
		if n := c.count(rep.Stats()); n != before+1 {
			t.Errorf("%s: the counter grew by %d, want 1", c.name, n-before)
		}
	}
	for _, want := range []string{"too large", "malformed"} {
		testwait.For(t, want+" is in the log", func() bool { return strings.Contains(text(), want) })
	}
	raw := dialRaw(t, rep.URL(), protoReq)
	raw.send(request(1, strings.Repeat("x", 1000)))
	if _, err := raw.recv(); err != nil {
		t.Errorf("exactly the limit: %v", err)
	}
}

func TestReplierInFlightIsBounded(t *testing.T) {
	var running, most atomic.Int64
	release := make(chan struct{})
	rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
		n := running.Add(1)
		for m := most.Load(); n > m && !most.CompareAndSwap(m, n); m = most.Load() {
		}
		<-release
		running.Add(-1)
		return in.Body
	}, sp.Config{InFlight: 3})
	c := dialRaw(t, rep.URL(), protoReq)
	for i := range uint32(20) {
		c.send(request(i, "x"))
	}
	testwait.For(t, "three run", func() bool { return running.Load() == 3 })
	// The limit applies per connection.
	other := dialRaw(t, rep.URL(), protoReq)
	other.send(request(1, "x"))
	testwait.For(t, "another runs, too", func() bool { return running.Load() == 4 })
	close(release)
	for range 20 {
		if _, err := c.recv(); err != nil {
			t.Fatal(err)
		}
	}
	if m := most.Load(); m > 4 {
		t.Errorf("%d handlers ran concurrently, want at most 4", m)
	}
}

// TotalBytes bounds all connections together, but a connection that fills it does not starve the others.
func TestReplierTotalIsBoundedAndFair(t *testing.T) {
	var running atomic.Int64
	release := make(chan struct{})
	rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
		if string(in.Body) == "quick" {
			return in.Body
		}
		running.Add(1)
		<-release
		return in.Body
	}, sp.Config{TotalBytes: 4 * (16<<10 + 4)})
	hog := dialRaw(t, rep.URL(), protoReq)
	for i := range uint32(20) {
		hog.send(request(i, "slow"))
	}
	testwait.For(t, "four run", func() bool { return running.Load() == 4 })

	meek := newRequester(t, rep.URL(), sp.Config{})
	for range 50 {
		if _, err := meek.Request(within(t, soon), []byte("quick")); err != nil {
			t.Fatal(err)
		}
	}
	var wg sync.WaitGroup // concurrent requests also get through
	for range 10 {
		wg.Go(func() {
			if _, err := meek.Request(within(t, soon), []byte("quick")); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if n := running.Load(); n != 4 {
		t.Errorf("%d slow handlers are running, want 4", n)
	}
	close(release)
	for range 20 {
		if _, err := hog.recv(); err != nil {
			t.Fatal(err)
		}
	}
}

// A client that does not read its replies is disconnected without affecting others. QueueBytes bounds its memory,
// including replies.
func TestReplierSlowReader(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const size, queue = 256 << 10, 2 << 20
		var made atomic.Int64
		rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
			if string(in.Body) == "large" {
				made.Add(1)
				return make([]byte, size)
			}
			return in.Body
		}, sp.Config{StallTimeout: time.Second, QueueBytes: queue, InFlight: 100})
		stuck := dialRaw(t, rep.URL(), protoReq)
		var wg sync.WaitGroup
		wg.Go(func() { // sends the next request once the previous one is handled
			for i := int64(0); rep.Stats().Stall == 0 && t.Context().Err() == nil; time.Sleep(100 * time.Microsecond) {
				if made.Load() < i {
					continue
				}
				i++
				if _, err := stuck.Write(request(uint32(i), "large")); err != nil {
					return
				}
			}
		})
		good := newRequester(t, rep.URL(), sp.Config{})
		small := uint64(0)
		testwait.For(t, "the one that does not read is disconnected", func() bool {
			if _, err := good.Request(within(t, soon), []byte("small")); err != nil {
				t.Fatal(err)
			}
			small++
			return rep.Stats().Stall > 0
		})
		wg.Wait()
		testwait.For(t, "the connection's slot is free", func() bool { st := rep.Stats(); return st.Pipes == 1 && st.Handling == 0 })
		testwait.For(t, "all replies are accounted for", func() bool {
			st := rep.Stats()
			return st.RepliesLost > 0 && st.MessagesOut-small+st.RepliesLost == uint64(made.Load())
		})
		st := rep.Stats()
		// A few requests may start before the previous reply is charged to the queue.
		if st.RepliesLost > queue*5/4/size+4 {
			t.Errorf("%d replies of %d bytes waited for a client that does not read", st.RepliesLost, size)
		}
	})
}

func TestReplierCancelsContextOnDisconnect(t *testing.T) {
	ended := make(chan error, 1)
	rep := newReplier(t, func(ctx context.Context, in sp.Inbound) []byte {
		<-ctx.Done()
		ended <- context.Cause(ctx)
		return in.Body
	}, sp.Config{})
	c := dialRaw(t, rep.URL(), protoReq)
	c.send(request(1, "x"))
	testwait.For(t, "it is being handled", func() bool { return rep.Stats().Handling == 1 })
	_ = c.Close()
	if err := <-ended; !errors.Is(err, sp.ErrConnectionLost) {
		t.Errorf("cause after a disconnect = %v, want ErrConnectionLost", err)
	}
	testwait.For(t, "the lost reply is counted", func() bool { st := rep.Stats(); return st.RepliesLost == 1 && st.Handling == 0 })

	c = dialRaw(t, rep.URL(), protoReq)
	c.send(request(1, "x"))
	testwait.For(t, "it is being handled", func() bool { return rep.Stats().Handling == 1 })
	_ = rep.Close()
	if err := <-ended; !errors.Is(err, sp.ErrClosed) {
		t.Errorf("cause after Close = %v, want ErrClosed", err)
	}
}

func TestReplierReplyTooLarge(t *testing.T) {
	log, text := logged()
	rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
		if string(in.Body) == "large" {
			return make([]byte, 1001)
		}
		return in.Body
	}, sp.Config{MaxMessage: 1000, Logger: log})
	c := dialRaw(t, rep.URL(), protoReq)
	c.send(append(request(1, "large"), request(2, "small")...))
	if reply, err := c.recv(); err != nil || string(reply) != "\x80\x00\x00\x02small" {
		t.Errorf("got %q, %v, want the reply to request 2", reply, err)
	}
	testwait.For(t, "counted", func() bool { st := rep.Stats(); return st.TooLarge == 1 && st.RepliesLost == 1 })
	testwait.For(t, "logged", func() bool { return strings.Contains(text(), "1001 bytes") })
}

func TestTwoRepliersInOneProcess(t *testing.T) {
	one := newReplier(t, func(context.Context, sp.Inbound) []byte { return []byte("one") }, sp.Config{MaxMessage: 100})
	two := newReplier(t, func(context.Context, sp.Inbound) []byte { return []byte("two") }, sp.Config{})
	for rep, want := range map[*sp.Replier]string{one: "one", two: "two"} {
		reply, err := newRequester(t, rep.URL(), sp.Config{}).Request(within(t, soon), nil)
		if string(reply) != want || err != nil {
			t.Errorf("got %q, %v, want %q", reply, err, want)
		}
	}
	_ = one.Close()
	if reply, err := newRequester(t, two.URL(), sp.Config{}).Request(within(t, soon), nil); string(reply) != "two" || err != nil {
		t.Errorf("after the other replier closed: got %q, %v, want \"two\"", reply, err)
	}
	if one.Stats().MessagesIn != 1 || two.Stats().MessagesIn != 2 {
		t.Errorf("MessagesIn = %d and %d, want 1 and 2", one.Stats().MessagesIn, two.Stats().MessagesIn)
	}
}
