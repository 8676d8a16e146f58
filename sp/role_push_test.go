package sp_test

import (
	"context"
	"encoding/binary"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

func openPusher(t testing.TB, cfg sp.Config) *sp.Pusher {
	t.Helper()
	p, err := sp.NewPusher(quiet(cfg))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Close() })
	return p
}

// Send waits for the first puller, and then distributes messages round-robin.
func TestPusherBalancesAcrossPullers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dir := newDirectory("here")
		p, err := sp.FollowPusher(dir, "work", quiet(sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		err = p.Send(within(t, 20*time.Millisecond), []byte("early"))
		if !errors.Is(err, sp.ErrNotSent) || !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "no node offers work/pull") {
			t.Fatal(err)
		}
		first := make(chan error)
		go func() { first <- p.Send(within(t, soon), []byte("first")) }()
		var handled [3]atomic.Int64
		for i, node := range []string{"a", "b", "c"} {
			pull := newPuller(t, func(context.Context, sp.Inbound) { handled[i].Add(1) }, sp.Config{})
			dir.set(node, "work/pull", pull.URL())
		}
		if err := <-first; err != nil {
			t.Fatal(err)
		}
		if err := p.WaitConnected(within(t, soon), 3); err != nil {
			t.Fatal(err)
		}
		for range 30 {
			if err := p.Send(within(t, soon), []byte("he"), []byte("llo")); err != nil {
				t.Fatal(err)
			}
		}
		if err := p.Drain(within(t, soon)); err != nil {
			t.Fatal(err)
		}
		if err := p.Shutdown(within(t, soon)); err != nil {
			t.Fatal(err)
		}
		sum := int64(0)
		for i := range handled {
			n := handled[i].Load()
			sum += n
			if n < 10 {
				t.Errorf("puller %d handled %d messages, want at least 10", i, n)
			}
		}
		if sum != 31 {
			t.Errorf("%d messages handled, want 31", sum)
		}
		if err := p.Send(within(t, soon), []byte("late")); !errors.Is(err, sp.ErrClosed) || !errors.Is(err, sp.ErrNotSent) {
			t.Fatal(err)
		}
	})
}

func TestPusherCountsLossWhenClosed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		p := openPusher(t, sp.Config{QueueBytes: 64 << 10})
		ln := listenRaw(t)
		accepted := make(chan *rawConn, 1)
		go func() { accepted <- ln.accept(protoPull) }()
		if err := p.Dial(ln.url()); err != nil {
			t.Fatal(err)
		}
		if err := p.WaitConnected(within(t, soon), 1); err != nil {
			t.Fatal(err)
		}
		peer := <-accepted // never reads
		sent := uint64(0)
		for body := make([]byte, 8<<10); ; sent++ {
			if err := p.Send(within(t, 50*time.Millisecond), body); err != nil {
				if !errors.Is(err, sp.ErrNotSent) || !strings.Contains(err.Error(), "full") {
					t.Fatal(err)
				}
				break
			}
		}
		err := p.Drain(within(t, 10*time.Millisecond))
		if drain, ok := errors.AsType[*sp.DrainError](err); !ok || drain.Messages == 0 || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		if st := p.Stats(); st.Unsent == 0 || st.SendLost != 0 {
			t.Fatalf("%d sent, stats = %+v, want nonzero Unsent and SendLost 0", sent, st)
		}
		_ = p.Close()
		arrived := uint64(0)
		for ; ; arrived++ {
			if _, err := peer.recv(); err != nil {
				break
			}
		}
		if st := p.Stats(); st.SendLost+arrived != sent || st.Unsent != 0 {
			t.Fatalf("%d sent, %d arrived, stats = %+v, want the difference in SendLost and Unsent 0", sent, arrived, st)
		}
	})
}

// listenNonReading starts a raw PULL listener that never reads messages.
func listenNonReading(t *testing.T) (url string, conns <-chan *rawConn) {
	t.Helper()
	ln := listenRaw(t)
	accepted := make(chan *rawConn, 10)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			accepted <- greetRaw(t, c, protoPull)
		}
	})
	t.Cleanup(func() {
		_ = ln.Close()
		wg.Wait()
		for {
			select {
			case c := <-accepted:
				_ = c.Close()
			default:
				return
			}
		}
	})
	return ln.url(), accepted
}

// fill sends numbered messages until Send times out, and returns how many were accepted.
func fill(t *testing.T, p *sp.Pusher) (sent uint64) {
	t.Helper()
	for {
		body := make([]byte, 4<<10)
		binary.BigEndian.PutUint64(body, sent)
		if err := p.Send(within(t, 50*time.Millisecond), body); err != nil {
			if !errors.Is(err, sp.ErrNotSent) || !errors.Is(err, context.DeadlineExceeded) {
				t.Fatal(err)
			}
			return sent
		}
		sent++
	}
}

// When a connection breaks, its unwritten messages move to another connection. They keep their order, precede newer
// messages and are not duplicated.
func TestPusherMovesWhatWasNotWritten(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dir := newDirectory("here")
		p, err := sp.FollowPusher(dir, "work", quiet(sp.Config{QueueBytes: 256 << 10}))
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		url, conns := listenNonReading(t)
		dir.set("a", "work/pull", url)
		c := <-conns
		sent := fill(t, p)
		unsent := p.Stats().Unsent
		if unsent < 32 {
			t.Fatalf("%d of %d messages unsent, want at least 32", unsent, sent)
		}
		next := make(chan error)
		go func() {
			body := make([]byte, 4<<10)
			binary.BigEndian.PutUint64(body, sent)
			next <- p.Send(within(t, soon), body)
		}()

		dir.kill("a")
		_ = c.Close()
		testwait.For(t, "no peers remain", func() bool { return len(p.Peers()) == 0 })
		if err := p.Drain(within(t, 10*time.Millisecond)); err == nil || !strings.Contains(err.Error(), "no node offers work/pull") {
			t.Error(err)
		}
		if n := p.Stats().Unsent; n > unsent || n < unsent-16 { // a 64 KiB write may have been in progress
			t.Errorf("Unsent = %d, want %d or up to 16 fewer", n, unsent)
		}
		unsent = p.Stats().Unsent
		var mu sync.Mutex
		var got []uint64
		pull := newPuller(t, func(_ context.Context, in sp.Inbound) {
			mu.Lock()
			defer mu.Unlock()
			got = append(got, binary.BigEndian.Uint64(in.Body))
		}, sp.Config{})
		dir.set("b", "work/pull", pull.URL())
		if err := <-next; err != nil {
			t.Fatal(err)
		}
		if err := p.Drain(within(t, soon)); err != nil {
			t.Fatal(err)
		}
		if err := p.Shutdown(within(t, soon)); err != nil {
			t.Fatal(err)
		}
		mu.Lock()
		defer mu.Unlock()
		if len(got) != unsent+1 {
			t.Errorf("%d arrived, want %d", len(got), unsent+1)
		}
		for i, n := range got {
			if want := sent - uint64(unsent) + uint64(i); n != want {
				t.Fatalf("message %d has number %d, want %d", i, n, want)
			}
		}
		if st := p.Stats(); st.Resent != uint64(unsent) || st.SendLost != 0 || st.Unsent != 0 {
			t.Errorf("stats = %+v, want Resent %d, SendLost 0 and Unsent 0", st, unsent)
		}
	})
}

// Messages to one puller keep their order across reconnects.
func TestPusherKeepsOrder(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	last, arrived := uint64(0), 0
	pull := newPuller(t, func(_ context.Context, in sp.Inbound) {
		mu.Lock()
		defer mu.Unlock()
		n := binary.BigEndian.Uint64(in.Body)
		if n <= last {
			t.Errorf("got message %d after %d, want increasing numbers", n, last)
		}
		last = n
		arrived++
	}, sp.Config{})
	link := newProxy(t, pull.URL())
	p := openPusher(t, sp.Config{QueueBytes: 32 << 10})
	if err := p.Dial(link.url()); err != nil {
		t.Fatal(err)
	}
	over := make(chan struct{})
	sent := uint64(0)
	var load sync.WaitGroup
	load.Go(func() {
		for !isClosed(over) {
			sent++
			body := make([]byte, 8+sent%500)
			binary.BigEndian.PutUint64(body, sent)
			if err := p.Send(within(t, soon), body); err != nil {
				t.Error(err)
			}
		}
	})
	for i := range uint64(rounds(5)) {
		testwait.For(t, "the connection is made", func() bool { return p.Stats().Dialed > i })
		mu.Lock()
		before := arrived
		mu.Unlock()
		testwait.For(t, "messages arrive", func() bool {
			mu.Lock()
			defer mu.Unlock()
			return arrived > before+20
		})
		link.resetAndHold(func() { // otherwise the old and new connections are handled concurrently
			testwait.For(t, "the puller has closed the old connection", func() bool { return pull.Stats().Pipes == 0 })
		})
	}
	testwait.For(t, "the connection is made again", func() bool { return p.Stats().Dialed > uint64(rounds(5)) })
	close(over)
	load.Wait()
	if err := p.Shutdown(within(t, soon)); err != nil {
		t.Error(err)
	}
	mu.Lock()
	defer mu.Unlock()
	if last != sent {
		t.Errorf("the last message is %d, want %d", last, sent)
	}
	t.Logf("%d sent, %d arrived, %d moved", sent, arrived, p.Stats().Resent)
}

// Shutdown distinguishes unwritten messages from written ones whose receipt the peer did not confirm.
func TestPusherShutdownErrors(t *testing.T) {
	simulate(t, func(t *testing.T) {
		p := openPusher(t, sp.Config{QueueBytes: 64 << 10})
		url, conns := listenNonReading(t)
		if err := p.Dial(url); err != nil {
			t.Fatal(err)
		}
		c := <-conns
		sent := fill(t, p)
		err := p.Shutdown(within(t, 20*time.Millisecond))
		drain, ok := errors.AsType[*sp.DrainError](err)
		if !ok || drain.Messages == 0 || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		arrived := uint64(0)
		for ; ; arrived++ {
			if _, err := c.recv(); err != nil {
				break
			}
		}
		if st := p.Stats(); st.SendLost != drain.Messages || st.SendLost+arrived != sent {
			t.Errorf("%d sent, %d arrived, Shutdown = %v, stats = %+v, want the difference in both the DrainError and SendLost", sent, arrived, err, st)
		}
		if err := p.Drain(within(t, soon)); !errors.Is(err, sp.ErrClosed) {
			t.Error(err)
		}

		p = openPusher(t, sp.Config{})
		url, conns = listenNonReading(t)
		if err := p.Dial(url); err != nil {
			t.Fatal(err)
		}
		c = <-conns
		if err := p.Send(within(t, soon), []byte("hello")); err != nil {
			t.Fatal(err)
		}
		err = p.Shutdown(within(t, 20*time.Millisecond))
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "all messages were written, but 1 of 1 peers") {
			t.Error(err)
		}
		if b, err := c.recv(); err != nil || string(b) != "hello" {
			t.Errorf("got %q, %v, want \"hello\"", b, err)
		}
	})
}

func TestPusherShutdownCountsOnlyUnconfirmedPeers(t *testing.T) {
	for range rounds(5) {
		p := openPusher(t, sp.Config{})
		url, conns := listenNonReading(t)
		if err := p.Dial(url); err != nil {
			t.Fatal(err)
		}
		c := <-conns
		t.Cleanup(func() { _ = c.Close() })
		for range 7 {
			if err := p.Dial(newPuller(t, func(context.Context, sp.Inbound) {}, sp.Config{}).URL()); err != nil {
				t.Fatal(err)
			}
		}
		if err := p.WaitConnected(within(t, soon), 8); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		result := make(chan error, 1)
		go func() { result <- p.Shutdown(ctx) }()
		testwait.For(t, "the others have ended their connections", func() bool { return p.Stats().Pipes == 1 })
		cancel()
		if err := <-result; !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), " 1 of 8 peers") {
			t.Error(err)
		}
	}
}

func TestPusherListens(t *testing.T) {
	p := openPusher(t, sp.Config{})
	url, err := p.Listen(anyPort)
	if err != nil {
		t.Fatal(err)
	}
	got := make(chan string, 1)
	pull, err := sp.NewPuller(func(_ context.Context, in sp.Inbound) { got <- string(in.Body) }, quiet(sp.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	defer pull.Close()
	if err := pull.Dial(url); err != nil {
		t.Fatal(err)
	}
	if err := p.Send(within(t, soon), []byte("hello")); err != nil {
		t.Fatal(err)
	}
	if b := <-got; b != "hello" {
		t.Errorf("got %q, want \"hello\"", b)
	}
	if err := p.Shutdown(within(t, soon)); err != nil {
		t.Error(err)
	}
}

func TestPusherErrors(t *testing.T) {
	if _, err := sp.NewPusher(sp.Config{Balance: -1}); err == nil {
		t.Error("NewPusher accepted an invalid Balance")
	}
	if _, err := sp.FollowPusher(newDirectory("here"), "no/name", sp.Config{}); err == nil {
		t.Error("FollowPusher accepted an invalid name")
	}
	p := openPusher(t, sp.Config{MaxMessage: 100})
	if err := p.Send(within(t, soon), make([]byte, 60), make([]byte, 41)); !errors.Is(err, sp.ErrTooLarge) || !errors.Is(err, sp.ErrNotSent) {
		t.Error(err)
	}
	if err := p.Drain(within(t, soon)); err != nil {
		t.Error(err)
	}
	waits := make(chan error)
	go func() { waits <- p.Send(context.Background(), nil) }()
	_ = p.Close()
	if err := <-waits; !errors.Is(err, sp.ErrClosed) || !errors.Is(err, sp.ErrNotSent) {
		t.Error(err)
	}
	if err := errors.Join(p.Drain(within(t, soon)), p.Shutdown(within(t, soon)), p.Close()); err != nil {
		t.Error(err)
	}
}

// A Send that races with Shutdown either fails or is delivered.
func TestPusherShutdownWhileMessagesAreSent(t *testing.T) {
	for range rounds(200) {
		var handled, accepted atomic.Int64
		pull := newPuller(t, func(context.Context, sp.Inbound) { handled.Add(1) }, sp.Config{})
		p := openPusher(t, sp.Config{QueueBytes: 100})
		if err := errors.Join(p.Dial(pull.URL()), p.WaitConnected(within(t, soon), 1)); err != nil {
			t.Fatal(err)
		}
		var senders sync.WaitGroup
		for range 50 {
			senders.Go(func() {
				for {
					err := p.Send(context.Background(), make([]byte, 40))
					if err != nil {
						if !errors.Is(err, sp.ErrClosed) {
							t.Error(err)
						}
						return
					}
					accepted.Add(1)
				}
			})
		}
		testwait.For(t, "messages flow", func() bool { return handled.Load() > 0 })
		if err := p.Shutdown(within(t, soon)); err != nil {
			t.Fatal(err)
		}
		senders.Wait()
		if err := pull.Shutdown(within(t, soon)); err != nil {
			t.Fatal(err)
		}
		if handled.Load() != accepted.Load() {
			t.Fatalf("%d messages were accepted, %d handled", accepted.Load(), handled.Load())
		}
	}
}
