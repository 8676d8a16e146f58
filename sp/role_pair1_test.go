package sp_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// Send picks peers round-robin and skips one whose queue is full. If all queues are full, Send waits.
func TestPeerIsFair(t *testing.T) {
	simulate(t, func(t *testing.T) {
		a := opened(t, sp.NewPeer, sp.Config{QueueBytes: 100_000})
		b, c := opened(t, sp.NewPeer, sp.Config{}), opened(t, sp.NewPeer, sp.Config{})
		url := join(t, a, b, c)
		counts := make([]int, 2)
		const n = 20
		for range n {
			must(t, a.Send(within(t, soon), []byte("turn")))
		}
		for range n / 2 {
			recv(t, b, "turn")
			recv(t, c, "turn")
		}

		deaf := dialRaw(t, url, protoPeer)
		must(t, a.WaitConnected(within(t, soon), 3))
		body := make([]byte, 40_000)
		var wg sync.WaitGroup
		done, stop := context.WithCancel(context.Background())
		for i, p := range []*sp.Peer{b, c} {
			wg.Go(func() {
				for {
					if _, err := p.Recv(done); err != nil {
						return
					}
					counts[i]++
				}
			})
		}
		// This fills the queue of the peer that does not read, so the others get most of the messages.
		for range 1000 {
			must(t, a.Send(within(t, soon), body))
		}
		testwait.For(t, "the queues of the reading peers are empty", func() bool {
			left := 0
			for _, p := range a.Peers() {
				if p.Remote.String() != deaf.LocalAddr().String() {
					left += p.QueuedMessages
				}
			}
			return left == 0
		})
		stop()
		wg.Wait()
		if counts[0] < 300 || counts[1] < 300 {
			t.Errorf("messages per peer = %v, want at least 300 each", counts)
		}

		_, _ = b.Close(), c.Close()
		testwait.For(t, "they have gone", func() bool { return len(a.Peers()) == 1 })
		for {
			ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
			err := a.Send(ctx, body)
			cancel()
			if err != nil {
				if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, sp.ErrNotSent) {
					t.Error(err)
				}
				break
			}
		}
		wg.Go(func() { must(t, a.Send(within(t, soon), body)) })
		_, err := deaf.recv()
		for err == nil {
			_ = deaf.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
			_, err = deaf.recv()
		}
		wg.Wait()
	})
}

// Several goroutines can receive concurrently and reply to each message's source.
func TestPeerRepliesToSource(t *testing.T) {
	const clients, messages, workers = 3, 200, 4
	a := opened(t, sp.NewPeer, sp.Config{})
	others := make([]endpoint, clients)
	for i := range others {
		others[i] = opened(t, sp.NewPeer, sp.Config{})
	}
	join(t, a, others...)
	var working, asking sync.WaitGroup
	for range workers {
		working.Go(func() {
			for {
				m, err := a.Recv(context.Background())
				if err != nil {
					return
				}
				must(t, a.SendTo(context.Background(), m.Source, []byte("re: "), m.Body))
			}
		})
	}
	for i, o := range others {
		p := o.(*sp.Peer)
		asking.Go(func() {
			for n := range messages {
				must(t, p.Send(within(t, soon), fmt.Appendf(nil, "%d/%d", i, n)))
			}
		})
		asking.Go(func() {
			seen := make(map[string]bool)
			for range messages {
				m, err := p.Recv(within(t, soon))
				if err != nil || !strings.HasPrefix(string(m.Body), fmt.Sprintf("re: %d/", i)) || seen[string(m.Body)] {
					t.Errorf("got %q, %v, want a new reply for client %d", m.Body, err, i)
					return
				}
				seen[string(m.Body)] = true
			}
		})
	}
	asking.Wait()
	_ = a.Close()
	working.Wait()
}

func TestPeerSendToErrors(t *testing.T) {
	a, b := opened(t, sp.NewPeer, sp.Config{MaxMessage: 1000}), opened(t, sp.NewPeer, sp.Config{})
	join(t, a, b)
	must(t, b.Send(within(t, soon), []byte("hello")))
	from := recv(t, a, "hello").Source
	check := func(what string, err, want error, text string) {
		t.Helper()
		if !errors.Is(err, sp.ErrNotSent) || want != nil && !errors.Is(err, want) || !strings.Contains(err.Error(), text) {
			t.Errorf("%s: got %v, want ErrNotSent, %v and the text %q", what, err, want, text)
		}
	}
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	check("too large", a.SendTo(within(t, soon), from, make([]byte, 1001)), sp.ErrTooLarge, from.String())
	check("cancelled", a.SendTo(ended, from, nil), context.Canceled, "")
	check("another socket's", b.SendTo(within(t, soon), from, nil), nil, "not a source of this socket")
	check("zero Source", a.SendTo(within(t, soon), sp.Source{}, nil), nil, "not a source of this socket")
	_ = b.Close()
	testwait.For(t, "it has gone", func() bool { return a.Stats().Pipes == 0 })
	check("gone", a.SendTo(within(t, soon), from, nil), nil, "closed by the peer")
	_ = a.Close()
	check("closed", a.SendTo(within(t, soon), from, nil), sp.ErrClosed, "")
	check("closed", a.Send(within(t, soon), nil), sp.ErrClosed, "")
}

// MaxPipes limits a Peer's dialed and accepted connections together.
func TestPeerMaxPipes(t *testing.T) {
	a := opened(t, sp.NewPeer, sp.Config{MaxPipes: 2})
	listening := opened(t, sp.NewPeer, sp.Config{})
	url, err := listening.Listen(anyPort)
	must(t, err)
	must(t, a.Dial(url))
	must(t, a.WaitConnected(within(t, soon), 1))
	url, err = a.Listen(anyPort)
	must(t, err)
	b, c := opened(t, sp.NewPeer, sp.Config{}), opened(t, sp.NewPeer, sp.Config{})
	must(t, b.Dial(url))
	must(t, b.WaitConnected(within(t, soon), 1))
	must(t, a.WaitConnected(within(t, soon), 2))
	must(t, c.Dial(url))
	testwait.For(t, "the third is refused", func() bool { return a.Stats().Refused > 0 })
	_ = b.Close()
	must(t, c.Send(within(t, soon), []byte("now")))
	recv(t, a, "now")
}

// A SendOnly peer discards incoming messages instead of applying backpressure.
func TestPeerSendOnly(t *testing.T) {
	a, b := opened(t, sp.NewPeer, sp.Config{QueueBytes: 10_000}), opened(t, sp.NewPeer, sp.Config{})
	a.SendOnly()
	join(t, a, b)
	for range 1000 {
		must(t, b.Send(within(t, soon), make([]byte, 1000)))
	}
	must(t, b.Shutdown(within(t, soon)))
	testwait.For(t, "all are dropped", func() bool { return a.Stats().Dropped == 1000 })
}
