package sp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// newTestInbox returns the inbox of a socket without connections.
func newTestInbox(t *testing.T, cfg Config) *inbox {
	t.Helper()
	in := newInbox()
	cfg.Logger = slog.New(slog.DiscardHandler)
	s, err := newSocket(receiving(wire.Bus, in, nil), cfg)
	if err != nil {
		t.Fatal(err)
	}
	in.s = s
	t.Cleanup(func() { _ = s.Close() })
	return in
}

func (in *inbox) fakeLink(name string, last *lane) *link {
	l := &link{s: in.s, remote: &net.UnixAddr{Name: name}, pipe: &pipe{}, credit: await.NewByteSemaphore(in.s.cfg.QueueBytes)}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	if last == nil {
		last = new(lane)
	}
	in.open(l, last)
	return l
}

func numbered(format string, from, to int) (b [][]byte) {
	for i := from; i < to; i++ {
		b = append(b, fmt.Appendf(nil, format, i))
	}
	return b
}

func (in *inbox) takeAll(t *testing.T, n int) (got []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testwait.Limit)
	defer cancel()
	for range n {
		m, err := in.Recv(ctx)
		if err != nil {
			t.Fatalf("after %d of %d: %v", len(got), n, err)
		}
		got = append(got, string(m.Body))
	}
	if len(in.active) > 0 {
		t.Fatal("the inbox has more messages than expected")
	}
	return got
}

// Recv serves connections round-robin and keeps each connection's messages in order.
func TestInboxServesConnectionsRoundRobin(t *testing.T) {
	in := newTestInbox(t, Config{})
	a, b, c := in.fakeLink("a", nil), in.fakeLink("b", nil), in.fakeLink("c", nil)
	in.put(a, numbered("a%d", 0, 5))
	in.put(b, numbered("b%d", 0, 1))
	in.put(c, numbered("c%d", 0, 2))
	in.put(b, numbered("b%d", 1, 3))
	want := []string{"a0", "b0", "c0", "a1", "b1", "c1", "a2", "b2", "a3", "a4"}
	if got := in.takeAll(t, 10); !slices.Equal(got, want) {
		t.Errorf("got  %v\nwant %v", got, want)
	}
	for _, l := range []*link{a, b, c} {
		if *private[int](l.credit, "used") != 0 || *private[int](in.s.total, "used") != 0 {
			t.Errorf("%d bytes of credit and %d of the total are in use, want 0", *private[int](l.credit, "used"), *private[int](in.s.total, "used"))
		}
	}
}

// Messages from successive connections to one peer stay in order and share one position in the round-robin.
func TestInboxKeepsOrderOfConnections(t *testing.T) {
	in := newTestInbox(t, Config{})
	var last lane
	other := in.fakeLink("other", nil)
	n := 0
	for range 3 {
		l := in.fakeLink("peer", &last)
		in.put(l, numbered("a%d", n, n+2))
		n += 2
		in.fakeLink("peer", &last) // a connection without messages
	}
	in.put(other, numbered("o%d", 0, 2))
	want := []string{"a0", "o0", "a1", "o1", "a2", "a3", "a4", "a5"}
	if got := in.takeAll(t, 8); !slices.Equal(got, want) {
		t.Errorf("got  %v\nwant %v", got, want)
	}
}

// Dropping messages preserves the order of the rest.
func TestInboxDrop(t *testing.T) {
	in := newTestInbox(t, Config{})
	var last lane
	for i, keep := range []string{"+", "-", "+"} {
		in.put(in.fakeLink("peer", &last), numbered("a"+keep+"%d", 2*i, 2*i+2))
	}
	in.put(in.fakeLink("other", nil), numbered("o-%d", 0, 3))
	in.mu.Lock()
	n := in.dropLocked(func(b []byte) bool { return b[1] == '-' })
	in.mu.Unlock()
	if n != 5 {
		t.Errorf("dropped %d messages, want 5", n)
	}
	in.put(in.fakeLink("peer", &last), numbered("a+%d", 6, 7))
	want := []string{"a+0", "a+1", "a+4", "a+5", "a+6"}
	if got := in.takeAll(t, 5); !slices.Equal(got, want) || *private[int](in.s.total, "used") != 0 {
		t.Errorf("got %v\nwant %v; %d bytes in use, want 0", got, want, *private[int](in.s.total, "used"))
	}
}

// put applies the filter again, because subscriptions can change while a message waits for capacity.
func TestInboxFiltersOnPut(t *testing.T) {
	in := newTestInbox(t, Config{})
	l := in.fakeLink("a", nil)
	in.wanted = func(b []byte) bool { return b[0] == '+' }
	in.put(l, [][]byte{[]byte("-")})
	in.put(l, [][]byte{[]byte("+1"), []byte("-"), []byte("+2")})
	if got := in.takeAll(t, 2); !slices.Equal(got, []string{"+1", "+2"}) || *private[int](in.s.total, "used") != 0 || *private[int](l.credit, "used") != 0 {
		t.Errorf("got %v with %d total and %d connection bytes in use, want [+1 +2], 0 and 0", got, *private[int](in.s.total, "used"), *private[int](l.credit, "used"))
	}
	if n := in.s.stats.filtered.Load(); n != 2 {
		t.Errorf("%d messages filtered, want 2", n)
	}
}

// put blocks on the connection's limit and on the total limit. For a closed connection it does not block, and keeps
// only what fits in the total.
func TestInboxAppliesBackpressure(t *testing.T) {
	const each = messageCost + 100
	in := newTestInbox(t, Config{QueueBytes: 4 * each, TotalBytes: 6 * each})
	body := func() [][]byte { return [][]byte{make([]byte, 100)} }
	a, b := in.fakeLink("a", nil), in.fakeLink("b", nil)
	for range 4 {
		in.put(a, body())
	}
	in.put(b, body())
	in.put(b, body())
	var wg sync.WaitGroup
	for range 2 { // a waits for its own limit, b for the total
		wg.Go(func() { in.put(a, body()) })
		wg.Go(func() { in.put(b, body()) })
	}
	testwait.For(t, "both wait", func() bool { return a.credit.Waiting() == 2 && in.s.total.Waiting() == 2 })
	if *private[int](in.s.total, "used") != 6*each {
		t.Fatalf("%d bytes in use, want %d", *private[int](in.s.total, "used"), 6*each)
	}
	in.takeAllConcurrently(t, 10)
	wg.Wait()
	if *private[int](in.s.total, "used") != 0 {
		t.Fatalf("%d bytes in use, want 0", *private[int](in.s.total, "used"))
	}

	for range 4 {
		in.put(a, body())
	}
	a.cancel(wire.ErrPeerClosed)
	in.put(a, body())
	in.put(a, body())
	in.put(a, body()) // over the total
	if n := in.s.stats.dropped.Load(); n != 1 {
		t.Errorf("%d messages dropped, want 1", n)
	}
	in.takeAll(t, 6)
}

func (in *inbox) takeAllConcurrently(t *testing.T, n int) {
	t.Helper()
	var wg sync.WaitGroup
	for range n {
		wg.Go(func() {
			if _, err := in.Recv(context.Background()); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
}

// With many senders and receivers, each message is received once, and in order per connection and receiver. Receivers
// that time out must not lose messages.
func TestInboxManyReceivers(t *testing.T) {
	const connections, messages, receivers = 5, 2000, 7
	in := newTestInbox(t, Config{QueueBytes: 20_000, TotalBytes: 50_000})
	random := testwait.Rand(t.Name())
	var bring, receive sync.WaitGroup
	for c := range connections {
		l := in.fakeLink(fmt.Sprint(c), nil)
		bring.Go(func() {
			for at := 0; at < messages; {
				n := min(1+random.IntN(20), messages-at)
				in.put(l, numbered("%d", at, at+n))
				at += n
			}
		})
	}
	var mu sync.Mutex
	seen := make(map[string]int)
	ctx, cancel := context.WithCancel(context.Background())
	for r := range receivers {
		receive.Go(func() {
			last := make(map[Source]int)
			for ctx.Err() == nil {
				ctx, cancel := ctx, context.CancelFunc(func() {})
				if r%2 == 0 {
					ctx, cancel = context.WithTimeout(ctx, time.Duration(random.IntN(200))*time.Microsecond)
				}
				m, err := in.Recv(ctx)
				cancel()
				if err != nil {
					continue
				}
				var i int
				_, _ = fmt.Sscan(string(m.Body), &i)
				if before, ok := last[m.Source]; ok && before >= i {
					t.Errorf("got message %d after %d, want increasing numbers", i, before)
				}
				last[m.Source] = i
				mu.Lock()
				seen[m.Source.String()+"/"+string(m.Body)]++
				mu.Unlock()
			}
		})
	}
	bring.Wait()
	testwait.For(t, "all are received", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(seen) == connections*messages
	})
	cancel()
	receive.Wait()
	for m, n := range seen {
		if n != 1 {
			t.Errorf("%s was received %d times, want once", m, n)
		}
	}
	if *private[int](in.s.total, "used") != 0 || in.waiting != 0 {
		t.Errorf("%d bytes in use and %d receivers waiting, want 0", *private[int](in.s.total, "used"), in.waiting)
	}
}

// Close wakes receivers, and drops and counts unread messages.
func TestInboxClose(t *testing.T) {
	in := newTestInbox(t, Config{})
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			if _, err := in.Recv(context.Background()); !errors.Is(err, ErrClosed) {
				t.Error(err)
			}
		})
	}
	testwait.For(t, "they wait", func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.waiting == 3 })
	go func() { _ = in.s.Close() }()
	wg.Wait()
	in = newTestInbox(t, Config{})
	l := in.fakeLink("a", nil)
	in.put(l, numbered("%d", 0, 3))
	_ = in.s.Close()
	in.put(l, numbered("%d", 3, 5))
	if n := in.s.stats.dropped.Load(); n != 5 || *private[int](in.s.total, "used") != 0 {
		t.Errorf("%d dropped and %d bytes in use, want 5 and 0", n, *private[int](in.s.total, "used"))
	}
	if _, err := in.Recv(context.Background()); !errors.Is(err, ErrClosed) {
		t.Error(err)
	}
}

// If a receiver is cancelled just as a message arrives, another receiver gets the message.
func TestCancelledReceiverLosesNoWakeup(t *testing.T) {
	in := newTestInbox(t, Config{})
	l := in.fakeLink("x", nil)
	for range 2000 {
		stays, end := context.WithTimeout(context.Background(), testwait.Limit)
		goes, goAway := context.WithCancel(stays)
		var received atomic.Int32
		var wg sync.WaitGroup
		for _, ctx := range []context.Context{stays, goes} {
			wg.Go(func() {
				if _, err := in.Recv(ctx); err == nil {
					received.Add(1)
					end()
				}
			})
		}
		for waiting := 0; waiting < 2; runtime.Gosched() {
			in.mu.Lock()
			waiting = in.waiting
			in.mu.Unlock()
		}
		wg.Go(goAway)
		in.put(l, numbered("%d", 0, 1))
		wg.Wait()
		end()
		if received.Load() != 1 {
			t.Fatalf("%d receivers got the message, want 1", received.Load())
		}
	}
}
