package sp_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A Pair refuses a second peer until the first disconnects.
func TestPairRefusesSecondPeer(t *testing.T) {
	a, b, c := opened(t, sp.NewPair, sp.Config{}), opened(t, sp.NewPair, sp.Config{}), opened(t, sp.NewPair, sp.Config{})
	url := join(t, a, b)
	must(t, c.Dial(url))
	testwait.For(t, "it is refused", func() bool { return a.Stats().Refused > 0 })
	must(t, b.Send(within(t, soon), []byte("from b")))
	recv(t, a, "from b")
	_ = b.Close()
	must(t, c.Send(within(t, soon), []byte("from c")))
	recv(t, a, "from c")
}

// Send waits for a peer until its context is done.
func TestPairSendWaits(t *testing.T) {
	simulate(t, func(t *testing.T) {
		a := opened(t, sp.NewPair, sp.Config{MaxMessage: 1000})
		for what, tt := range map[string]struct {
			ctx  context.Context
			size int
			want error
		}{
			"nobody":  {within(t, time.Millisecond), 10, context.DeadlineExceeded},
			"too big": {within(t, soon), 1001, sp.ErrTooLarge},
		} {
			if err := a.Send(tt.ctx, make([]byte, tt.size)); !errors.Is(err, tt.want) || !errors.Is(err, sp.ErrNotSent) {
				t.Errorf("%s: got %v, want %v and ErrNotSent", what, err, tt.want)
			}
		}
		var wg sync.WaitGroup
		wg.Go(func() { must(t, a.Send(within(t, soon), []byte("first"))) })
		b := opened(t, sp.NewPair, sp.Config{})
		join(t, a, b)
		recv(t, b, "first")
		wg.Wait()
		_ = b.Close()
		testwait.For(t, "it has gone", func() bool { return len(a.Peers()) == 0 })
		wg.Go(func() {
			if err := a.Send(within(t, soon), []byte("never")); !errors.Is(err, sp.ErrClosed) || !errors.Is(err, sp.ErrNotSent) {
				t.Error(err)
			}
		})
		_ = a.Close()
		wg.Wait()
	})
}

// Messages that were not written to one peer go to the next, in order and without gaps.
func TestPairMovesUnwrittenMessagesToNextPeer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const size = 100_000
		a := opened(t, sp.NewPair, sp.Config{QueueBytes: 1 << 20})
		url := join(t, a)
		first := dialRaw(t, url, protoPair)
		must(t, a.WaitConnected(within(t, soon), 1))
		n := 0
		send := func(d time.Duration) error {
			ctx, cancel := context.WithTimeout(context.Background(), d)
			defer cancel()
			err := a.Send(ctx, fmt.Appendf(nil, "%6d", n), make([]byte, size-6))
			if err == nil {
				n++
			}
			return err
		}
		jam(t, a, func() { _ = send(10 * time.Millisecond) })
		kept := a.Peers()[0].QueuedMessages
		from := n - kept
		_ = first.Close()
		testwait.For(t, "it has gone", func() bool { return a.Stats().Pipes == 0 })
		second := dialRaw(t, url, protoPair)
		var wg sync.WaitGroup
		to := n + 5 // five more are sent after the reconnect
		wg.Go(func() {
			for range 5 {
				must(t, send(soon))
			}
		})
		var got []int
		for next := -1; next < to; {
			b, err := second.recv()
			if err != nil || len(b) != size {
				t.Fatalf("message %d: got %d bytes, %v, want %d bytes", next, len(b), err, size)
			}
			i, _ := strconv.Atoi(strings.TrimSpace(string(b[:6])))
			got = append(got, i)
			if next >= 0 && i != next || i < from {
				t.Fatalf("got messages %v, want a sequence within %d to %d", got, from, n)
			}
			next = i + 1
		}
		wg.Wait()
		if st := a.Stats(); st.SendLost != 0 {
			t.Errorf("stats = %+v, want SendLost 0", st)
		}
	})
}

func TestPairShutdownReportsUnsentMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		a := opened(t, sp.NewPair, sp.Config{QueueBytes: 1 << 20})
		c := dialRaw(t, join(t, a), protoPair)
		must(t, a.WaitConnected(within(t, soon), 1))
		jam(t, a, func() {
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
			defer cancel()
			_ = a.Send(ctx, make([]byte, 100_000))
		})
		_ = c.Close()
		testwait.For(t, "it has gone", func() bool { return a.Stats().Pipes == 0 })
		err := a.Shutdown(within(t, soon))
		if d, ok := errors.AsType[*sp.DrainError](err); !ok || d.Messages == 0 || d.Bytes != d.Messages*100_000 || a.Stats().SendLost != d.Messages {
			t.Errorf("Shutdown = %v, stats = %+v, want a DrainError that matches SendLost", err, a.Stats())
		}

		a, b := opened(t, sp.NewPair, sp.Config{}), opened(t, sp.NewPair, sp.Config{})
		join(t, a, b)
		must(t, a.Send(within(t, soon), []byte("last")))
		must(t, a.Shutdown(within(t, soon)))
		recv(t, b, "last")
	})
}

func TestPairAppliesBackpressureWithoutDisconnecting(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cfg := sp.Config{QueueBytes: 100_000, StallTimeout: 100 * time.Millisecond}
		a, b := opened(t, sp.NewPair, cfg), opened(t, sp.NewPair, cfg)
		join(t, a, b)
		body := make([]byte, 50_000)
		n := 0
		for ; ; n++ {
			ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
			err := a.Send(ctx, body)
			cancel()
			if errors.Is(err, context.DeadlineExceeded) {
				break
			}
			must(t, err)
		}
		for range n {
			recv(t, b, string(body))
		}
		must(t, a.Send(within(t, soon), []byte("more")))
		recv(t, b, "more")
		if st := a.Stats(); st.Stall != 0 || st.Accepted != 1 {
			t.Errorf("stats = %+v, want Stall 0 and Accepted 1", st)
		}
	})
}

// A Pair that follows several providers connects to one and stops dialing the others until that connection is lost.
func TestPairFollowsMany(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dir := newDirectory("here")
		all := make(map[string]*sp.Pair)
		for _, node := range []string{"a", "b", "c"} {
			all[node] = opened(t, sp.NewPair, sp.Config{})
			url, err := all[node].Listen(anyPort)
			must(t, err)
			dir.set(node, "talk/pair", url)
		}
		p := opened(t, sp.NewPair, sp.Config{})
		must(t, p.Follow(dir, "talk"))
		for len(all) > 1 {
			var connected string
			testwait.For(t, "one provider is connected and the others report why they are not", func() bool {
				told := 0
				for _, peer := range p.Peers() {
					if peer.Connected {
						connected = peer.Node
					} else if peer.Err != nil && strings.Contains(peer.Err.Error(), "the pair socket already has a peer") {
						told++
					}
				}
				return told == len(all)-1
			})
			failures := p.Stats().DialFailures
			time.Sleep(500 * time.Millisecond) // long enough for several redials
			// One dial per provider may have been in progress when the winner connected.
			if n := p.Stats().DialFailures - failures; n > uint64(len(all)-1) {
				t.Errorf("%d dials failed while the pair had a peer, want at most %d", n, len(all)-1)
			}
			dir.kill(connected)
			delete(all, connected)
		}
		must(t, p.WaitConnected(within(t, soon), 1))
	})
}

// A Send that is blocked during Shutdown either fails or is delivered. No accepted message is lost.
func TestPairShutdownWithBlockedSenders(t *testing.T) {
	simulate(t, func(t *testing.T) {
		a := opened(t, sp.NewPair, sp.Config{QueueBytes: 256 << 10})
		peer := dialRaw(t, join(t, a), protoPair)
		must(t, a.WaitConnected(within(t, soon), 1))
		body, accepted := make([]byte, 1000), atomic.Int64{}
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() {
				for a.Send(within(t, soon), body) == nil {
					accepted.Add(1)
				}
			})
		}
		testwait.For(t, "all senders are blocked", func() bool {
			before := accepted.Load()
			time.Sleep(20 * time.Millisecond)
			return before > 0 && accepted.Load() == before
		})
		wg.Go(func() { must(t, a.Shutdown(within(t, soon))) })
		testwait.For(t, "Shutdown has started", func() bool {
			return errors.Is(a.Send(within(t, time.Millisecond), body), sp.ErrClosed)
		})
		got, err := io.Copy(io.Discard, peer)
		wg.Wait()
		if want := accepted.Load() * int64(len(frame(body))); got != want || err != nil {
			t.Errorf("got %d bytes, want %d; error %v", got, want, err)
		}
	})
}

func TestSendOnlyKeepsReading(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cfg := quiet(sp.Config{QueueBytes: 1024})
		for proto, s := range map[uint16]interface {
			SendOnly()
			Listen(string) (string, error)
			Stats() sp.Stats
		}{protoPair: made(sp.NewPair(cfg))(t), protoBus: made(sp.NewBus(cfg))(t), protoStar: made(sp.NewStar(cfg))(t)} {
			s.SendOnly()
			url, _ := s.Listen(anyPort)
			dialRaw(t, url, proto).send(bytes.Repeat(frame(make([]byte, 100)), 100))
			testwait.For(t, "all are dropped", func() bool { return s.Stats().Dropped == 100 })
		}
	})
}
