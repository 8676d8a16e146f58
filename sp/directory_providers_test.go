package sp_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A ledger counts how often each message was handled.
type ledger struct {
	mu    sync.Mutex
	times map[uint64]int
}

func (l *ledger) note(body []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.times == nil {
		l.times = make(map[uint64]int)
	}
	l.times[binary.BigEndian.Uint64(body)]++
}

func (l *ledger) of(id uint64) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.times[id]
}

// A providerPool is a directory whose providers join and leave at random. Each provider is behind a proxy that can
// fail.
type providerPool struct {
	random   *rand.Rand
	t        *testing.T
	dir      *directory
	service  string
	open     func(t *testing.T) providerSocket
	follower interface {
		Peers() []sp.PeerInfo
		Stats() sp.Stats
	}
	names   int
	nodes   map[string]*proxiedProvider
	retired []*proxiedProvider
}

// A providerSocket is a Replier or a Puller.
type providerSocket interface {
	URL() string
	Stats() sp.Stats
	Close() error
}

type proxiedProvider struct {
	providerSocket
	proxy *proxy
	done  uint64 // MessagesIn when the provider was retired
}

func (w *providerPool) settled(what string) {
	w.t.Helper()
	testwait.For(w.t, what, func() bool {
		peers := w.follower.Peers()
		for _, p := range peers {
			if !p.Connected || w.nodes[p.Node] == nil || w.nodes[p.Node].proxy.url() != p.URL {
				return false
			}
		}
		return len(peers) == len(w.nodes)
	})
}

func (w *providerPool) add() {
	w.names++
	w.put(fmt.Sprint("n", w.names))
}

func (w *providerPool) put(node string) {
	e := w.open(w.t)
	w.nodes[node] = &proxiedProvider{providerSocket: e, proxy: newProxy(w.t, e.URL())}
	w.dir.set(node, w.service, w.nodes[node].proxy.url())
}

// randomNode returns the name of a random provider.
func (w *providerPool) randomNode() string {
	var names []string
	for node := range w.nodes {
		names = append(names, node)
	}
	slices.Sort(names)
	return names[w.random.IntN(len(names))]
}

// retire waits until s has no connections and records its message count, which must not grow afterwards.
func (w *providerPool) retire(s *proxiedProvider) {
	testwait.For(w.t, "the provider has no connections", func() bool { return s.Stats().Pipes == 0 })
	s.done = s.Stats().MessagesIn
	w.retired = append(w.retired, s)
}

// change makes one random change to the providers. It injects failures only if breaks is set.
func (w *providerPool) change(breaks bool) {
	w.t.Helper()
	what := w.random.IntN(3)
	if breaks {
		what = w.random.IntN(6)
	}
	if len(w.nodes) < 2 {
		what = 0
	} else if len(w.nodes) > 4 && what == 0 {
		what = 1
	}
	switch what {
	case 0:
		w.add()
		w.settled("a provider joined")
	case 1:
		node := w.randomNode()
		s := w.nodes[node]
		delete(w.nodes, node)
		w.dir.set(node, w.service, "")
		w.settled("a provider withdrew")
		w.retire(s)
	case 2:
		node := w.randomNode()
		s := w.nodes[node]
		w.put(node)
		w.settled("a provider moved")
		w.retire(s)
	case 3:
		node := w.randomNode()
		s := w.nodes[node]
		delete(w.nodes, node)
		_ = s.Close()
		w.dir.kill(node)
		w.settled("a provider died")
		w.retire(s)
	case 4:
		node := w.randomNode()
		s := w.nodes[node]
		s.proxy.holed.Store(true)
		delete(w.nodes, node)
		if _, asks := w.follower.(*sp.Requester); asks {
			testwait.For(w.t, "a request is in flight", func() bool { return w.follower.Stats().Handling > 0 })
		}
		w.dir.kill(node)
		w.settled("a provider vanished")
		s.proxy.reset()
		w.retire(s)
	case 5:
		s := w.nodes[w.randomNode()]
		before := w.follower.Stats().Dialed
		s.proxy.reset()
		testwait.For(w.t, "the connection was made again", func() bool { return w.follower.Stats().Dialed > before })
		w.settled("a connection broke")
	}
}

// checkRetired checks that no retired provider received further messages.
func (w *providerPool) checkRetired() {
	w.t.Helper()
	for _, s := range w.retired {
		if n := s.Stats().MessagesIn; n != s.done {
			w.t.Errorf("a retired provider received %d messages, want 0", n-s.done)
		}
	}
}

// Providers join, move, withdraw, die, vanish and disconnect under load. No idempotent request may be lost, no other
// request may be handled twice, and errors must be accurate.
func TestRequesterUnderProviderChurn(t *testing.T) {
	t.Parallel()
	for _, balance := range []sp.Balance{sp.RoundRobin, sp.LeastInFlight, sp.Nearest} {
		t.Run(fmt.Sprint(balance), func(t *testing.T) { requesterUnderChange(t, balance) })
	}
}

func requesterUnderChange(t *testing.T, balance sp.Balance) {
	var handled ledger
	work := func(_ context.Context, in sp.Inbound) []byte {
		handled.note(in.Body)
		if in.Body[7]%16 == 0 {
			time.Sleep(time.Millisecond)
		}
		return in.Body
	}
	dir := newDirectory("here")
	r, err := sp.FollowRequester(dir, "work", quiet(sp.Config{Balance: balance, InFlight: 16}))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	w := &providerPool{
		t: t, random: testwait.Rand(t.Name()), dir: dir, service: "work/rep", follower: r, nodes: make(map[string]*proxiedProvider),
		open: func(t *testing.T) providerSocket { return newReplier(t, work, sp.Config{}) },
	}
	w.add()
	var id atomic.Uint64
	var outcomes [4]atomic.Int64 // total, lost, not sent, handled again
	var load sync.WaitGroup
	over := make(chan struct{})
	for range 8 {
		load.Go(func() {
			for !isClosed(over) {
				n := id.Add(1)
				body := binary.BigEndian.AppendUint64(nil, n)
				idempotent := n%2 == 0
				var opts []sp.RequestOption
				if idempotent {
					opts = append(opts, sp.Resend(100))
				}
				reply, err := r.Request(within(t, soon), body, opts...)
				times := handled.of(n)
				switch {
				case err == nil && (len(reply) != 8 || binary.BigEndian.Uint64(reply) != n):
					t.Errorf("request %d got the wrong reply", n)
				case idempotent && err != nil:
					t.Errorf("an idempotent request was lost: %v", err)
				case idempotent && times == 0, err == nil && times == 0:
					t.Errorf("%d was answered and never handled", n)
				case idempotent && times > 1:
					outcomes[3].Add(1)
				case !idempotent && times > 1:
					t.Errorf("%d was handled %d times: %v", n, times, err)
				case errors.Is(err, sp.ErrNotSent):
					outcomes[2].Add(1)
					if times > 0 {
						t.Errorf("request %d was handled although it failed with ErrNotSent: %v", n, err)
					}
				case errors.Is(err, sp.ErrConnectionLost):
					outcomes[1].Add(1)
				case err != nil:
					t.Errorf("%d: %v", n, err)
				}
				outcomes[0].Add(1)
			}
		})
	}
	for range max(6, rounds(12)) {
		w.change(true)
		before := outcomes[0].Load()
		testwait.For(t, "requests are answered", func() bool { return outcomes[0].Load() > before+50 })
	}
	close(over)
	load.Wait()
	w.checkRetired()
	if err := r.Shutdown(within(t, soon)); err != nil {
		t.Error(err)
	}
	t.Logf("%d requests, %d lost, %d not sent, %d handled again; %+v", outcomes[0].Load(), outcomes[1].Load(), outcomes[2].Load(), outcomes[3].Load(), r.Stats())
}

// While pullers join, move and withdraw under load, every message arrives exactly once. If they also die, vanish or
// disconnect, no message arrives twice.
func TestPusherUnderProviderChurn(t *testing.T) {
	t.Parallel()
	for _, balance := range []sp.Balance{sp.RoundRobin, sp.LeastInFlight, sp.Nearest} {
		for _, breaks := range []bool{false, true} {
			t.Run(fmt.Sprint(balance, breaks), func(t *testing.T) { pusherUnderChange(t, balance, breaks) })
		}
	}
}

func pusherUnderChange(t *testing.T, balance sp.Balance, breaks bool) {
	var handled ledger
	dir := newDirectory("here")
	p, err := sp.FollowPusher(dir, "work", quiet(sp.Config{Balance: balance, QueueBytes: 16 << 10}))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	w := &providerPool{
		t: t, random: testwait.Rand(t.Name()), dir: dir, service: "work/pull", follower: p, nodes: make(map[string]*proxiedProvider),
		open: func(t *testing.T) providerSocket {
			return newPuller(t, func(_ context.Context, in sp.Inbound) { handled.note(in.Body) }, sp.Config{})
		},
	}
	w.add()
	var id atomic.Uint64
	var load sync.WaitGroup
	over := make(chan struct{})
	for range 4 {
		load.Go(func() {
			for !isClosed(over) {
				n := id.Add(1)
				body := make([]byte, 8+n%1000)
				binary.BigEndian.PutUint64(body, n)
				if err := p.Send(within(t, soon), body); err != nil {
					t.Errorf("%d: %v", n, err)
				}
				if n%8 == 0 {
					time.Sleep(10 * time.Microsecond) // lets other goroutines run
				}
			}
		})
	}
	for range max(6, rounds(12)) {
		w.change(breaks)
		before := id.Load()
		testwait.For(t, "messages are sent", func() bool { return id.Load() > before+50 })
	}
	close(over)
	load.Wait()
	w.checkRetired()
	if err := p.Drain(within(t, soon)); err != nil {
		t.Error(err)
	}
	if err := p.Shutdown(within(t, soon)); err != nil {
		t.Error(err)
	}
	st := p.Stats()
	if st.SendLost > 0 || st.Unsent > 0 {
		t.Errorf("stats = %+v, want SendLost and Unsent 0", st)
	}
	missing := 0
	for n := range id.Load() {
		switch times := handled.of(n + 1); {
		case times > 1:
			t.Errorf("message %d arrived %d times, want at most once", n+1, times)
		case times == 0:
			missing++
		}
	}
	if missing > 0 && !breaks {
		t.Errorf("%d of %d did not arrive", missing, id.Load())
	}
	t.Logf("%d messages, %d missing, %d moved", id.Load(), missing, st.Resent)
}
