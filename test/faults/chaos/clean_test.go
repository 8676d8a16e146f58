//go:build integration

package chaos_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/chaos"
	"github.com/parley-mesh/parley/test/tools/history"
	"github.com/parley-mesh/parley/unicast"
)

// slowFloor is the minimum activity of a run over a slow network.
var slowFloor = floor{splits: 50, delays: 10, stalls: 5, handled: 500}

// drainedInTime reports whether a Shutdown that started at begun must have lost nothing. Shutdown gives its peers one
// second, which they can miss on a busy machine.
func drainedInTime(begun time.Time) bool { return testwait.Timed() || time.Since(begun) < time.Second }

// Over a slow but reliable network, a PushConn that is shut down, or drained and closed, loses nothing.
func TestSlowNetworkPush(t *testing.T) {
	t.Parallel()
	r := newRun(t)
	rnd := r.newRand("rounds")
	configs := []sp.Config{{Logger: silent}, {Logger: silent, TLS: selfSignedTLS(t)}}
	var urls []string
	for i, cfg := range configs {
		puller, err := sp.ListenPuller(anyPort(cfg), func(_ context.Context, in sp.Inbound) { r.node.Handled(in.Body) }, cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = puller.Close() })
		proxy := r.listen(fmt.Sprintf("clean %d", i), chaos.Config{Target: target(puller.URL()), Plan: chaos.Slow(), Buffer: socketBuffer})
		urls = append(urls, viaProxy(proxy.Addr(), puller.URL()))
	}
	var wg sync.WaitGroup
	wg.Go(func() { r.watch(slowFloor) })
	for path := uint32(1); !r.over(); path++ {
		p, err := sp.DialPushConn(within(t, waitLimit), urls[path%2], configs[path%2])
		if err != nil {
			t.Fatal(err)
		}
		s := r.sender(history.Push, "sender %d", path)
		var buf []byte
		for range 1 + rnd.IntN(500) {
			m := s.Next(path, size(rnd))
			buf = m.Append(buf[:0])
			if err := p.Send(within(t, waitLimit), buf); err != nil {
				t.Fatal(err)
			}
			scribble(buf)
			s.Returned(m.Seq, history.Accepted)
		}
		shut := rnd.IntN(2) == 0
		if shut {
			err = p.Shutdown(within(t, waitLimit))
		} else {
			err = p.Drain(within(t, waitLimit))
		}
		queued, _ := p.Queued()
		lost, _ := p.Lost()
		if err != nil || queued != 0 || lost != 0 {
			t.Errorf("connection %d: %v, %d messages queued, %d lost; want no error and none of either", path, err, queued, lost)
		}
		_ = p.Close()
		done := func() bool { tally := r.h.Tally(s); return tally.Handled == tally.Accepted }
		if shut && !done() { // the Puller closes the connection only after handling the last message
			t.Errorf("connection %d: %v after Shutdown, want all accepted messages handled", path, r.h.Tally(s))
		}
		testwait.For(t, "all is handled", done)
		r.h.Settle(s)
	}
	wg.Wait()
	if tally := r.h.Tally(); tally.Lost != 0 || tally.Handled != tally.Sent {
		t.Errorf("got %v, want every message handled", tally)
	}
	r.report()
}

// When a Puller shuts down over a slow network, each accepted message is either handled or returned by Unsent.
func TestSlowNetworkPull(t *testing.T) {
	t.Parallel()
	r := newRun(t)
	rnd := r.newRand("rounds")
	var watching sync.WaitGroup
	watching.Go(func() { r.watch(slowFloor) })
	for path := uint32(1); !r.over(); path++ {
		cfg := sp.Config{Logger: silent}
		if path%2 == 0 {
			cfg.TLS = selfSignedTLS(t)
		}
		puller, err := sp.ListenPuller(anyPort(cfg), func(_ context.Context, in sp.Inbound) { r.node.Handled(in.Body) }, cfg)
		if err != nil {
			t.Fatal(err)
		}
		proxy := r.listen(fmt.Sprintf("clean %d", path), chaos.Config{Target: target(puller.URL()), Plan: chaos.Slow(), Buffer: socketBuffer})
		p, err := sp.DialPushConn(within(t, waitLimit), viaProxy(proxy.Addr(), puller.URL()), cfg)
		if err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		var senders []*history.Sender
		for i := range 2 {
			s := r.sender(history.Push, "round %d sender %d", path, i)
			senders = append(senders, s)
			rnd := r.newRand("round %d sender %d", path, i)
			wg.Go(func() {
				for i := 0; ; i++ {
					n := 40 + rnd.IntN(2000)
					if rnd.IntN(100) == 0 {
						n = 100 << 10
					}
					m := s.Next(path, n)
					if err := p.Send(context.Background(), m.Append(nil)); err != nil {
						r.checkRefusal(err)
						s.Returned(m.Seq, history.Refused)
						return
					}
					s.Returned(m.Seq, history.Accepted)
					if i%50 == 0 { // limits the backlog, which the Puller must drain in one second
						time.Sleep(time.Millisecond)
					}
				}
			})
		}
		time.Sleep(time.Duration(rnd.Int64N(int64(100 * time.Millisecond))))
		begun := time.Now()
		if err := puller.Shutdown(within(t, waitLimit)); err != nil && (drainedInTime(begun) || !errors.Is(err, sp.ErrConnectionLost)) {
			t.Errorf("round %d: %v", path, err)
		}
		inTime := drainedInTime(begun)
		r.wait("sends return", &wg)
		_ = p.Close()
		r.checkStats("the puller", puller.Stats())
		for _, b := range p.Unsent() {
			if m, err := history.Parse(b); err != nil {
				t.Errorf("round %d: unsent: %v", path, err)
			} else {
				r.h.Of(&m).Returned(m.Seq, history.Unsent)
			}
		}
		for _, s := range senders {
			if lost, bytes := r.h.Settle(s); lost != 0 && inTime {
				t.Errorf("round %d (TLS: %v): %d messages, %d bytes, are neither handled nor unsent; %v", path, cfg.TLS != nil, lost, bytes, r.h.Tally(s))
			}
		}
		proxy.Close()
		if t.Failed() {
			r.aborted.Store(true)
		}
	}
	watching.Wait()
	r.report()
}

// Over a slow network every request is answered, and a Replier that shuts down replies to every request that it has
// handled.
func TestSlowNetworkRequest(t *testing.T) {
	t.Parallel()
	r := newRun(t)
	rnd := r.newRand("rounds")
	var watching sync.WaitGroup
	watching.Go(func() { r.watch(floor{splits: 50, delays: 10, stalls: 5, handled: 200}) })
	for path := uint32(1); !r.over(); path++ {
		cfg := sp.Config{Logger: silent}
		if path%2 == 0 {
			cfg.TLS = selfSignedTLS(t)
		}
		replier, err := sp.ListenReplier(anyPort(cfg), func(_ context.Context, in sp.Inbound) []byte {
			m, ok := r.node.Handled(in.Body)
			if !ok {
				return nil
			}
			rnd := rand.New(rand.NewPCG(r.seed, m.Seq))
			if rnd.IntN(20) == 0 {
				time.Sleep(time.Duration(rnd.Int64N(int64(3 * time.Millisecond))))
			}
			n := size(rnd)
			if rnd.IntN(4) == 0 { // so that some replies are still being written at shutdown
				n = 300 << 10
			}
			return m.Reply(r.node.Name(), n).Append(in.Scratch)
		}, cfg)
		if err != nil {
			t.Fatal(err)
		}
		proxy := r.listen(fmt.Sprintf("clean %d", path), chaos.Config{Target: target(replier.URL()), Plan: chaos.Slow(), Buffer: socketBuffer})
		q, err := sp.DialRequestConn(within(t, waitLimit), viaProxy(proxy.Addr(), replier.URL()), cfg)
		if err != nil {
			t.Fatal(err)
		}
		shutting, stop := atomic.Bool{}, make(chan struct{})
		var callers sync.WaitGroup
		var senders []*history.Sender
		for i := range 24 {
			s := r.sender(history.Request, "round %d caller %d", path, i)
			senders = append(senders, s)
			rnd := r.newRand("round %d caller %d", path, i)
			callers.Go(func() {
				var buf []byte
				for !isClosed(stop) {
					m := s.Next(path, size(rnd))
					buf = m.Append(buf[:0])
					ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
					reply, err := q.Request(ctx, buf)
					cancel()
					scribble(buf)
					if err != nil {
						s.Returned(m.Seq, history.Unknown)
						if !shutting.Load() {
							r.h.Wrong("round %d: %v", path, err)
						}
						return
					}
					s.Return(m, history.Return{Outcome: history.OK, Reply: reply})
				}
			})
		}
		time.Sleep(time.Duration(rnd.Int64N(int64(200 * time.Millisecond))))
		if rnd.IntN(2) == 0 {
			close(stop)
			callers.Wait()
		}
		shutting.Store(true)
		begun := time.Now()
		if err := replier.Shutdown(within(t, waitLimit)); err != nil {
			t.Errorf("round %d: %v", path, err)
		}
		callers.Wait() // their connection is closed
		r.checkStats("the replier", replier.Stats())
		r.checkStats("the requester", q.Stats())
		var sum history.Tally
		for _, s := range senders {
			r.h.Settle(s)
			sum = sum.Add(r.h.Tally(s))
		}
		if sum.Handled != sum.OK && drainedInTime(begun) {
			t.Errorf("round %d: %v, want a reply for every handled request", path, sum)
		}
		_ = q.Close()
		proxy.Close()
		if t.Failed() {
			r.aborted.Store(true)
		}
	}
	watching.Wait()
	r.report()
}

// Over a slow network, Shutdown delivers all of a Messenger's pushes in order, and a call fails only if its handler
// does.
func TestSlowNetworkUnicast(t *testing.T) {
	t.Parallel()
	r := newRun(t)
	w := newRegistry(func(node, service, hostport string) string {
		return r.listen(node+" "+service, chaos.Config{Target: hostport, Plan: chaos.Slow(), Buffer: socketBuffer}).Addr()
	})
	a := newMailNode(r, w, "a", "b", history.NoGaps, 8, 1, unicast.Config{QueueBytes: 256 << 10})
	b := newMailNode(r, w, "b", "a", history.NoGaps, 8, 1, unicast.Config{QueueBytes: 256 << 10})
	a.shortOneIn, b.shortOneIn = [2]int{}, [2]int{}
	var wg sync.WaitGroup
	a.work(&wg, "b", r.over)
	b.work(&wg, "a", r.over)
	r.watch(slowFloor)
	wg.Wait()
	begun := time.Now()
	err := a.m.Shutdown(within(t, waitLimit))
	a.node.Shutdown(begun, err)
	if err != nil {
		t.Error(err)
	}
	testwait.For(t, "all pushes of a are handled", func() bool { sum := a.pushTally(); return sum.Handled == sum.Accepted })
	// b may still have had pushes in flight when a closed.
	if err := b.m.Shutdown(within(t, waitLimit)); err != nil {
		t.Logf("b: %v", err)
	}
	if tally := a.pushTally(); tally.Handled != tally.Accepted {
		t.Errorf("pushes of a: %v; want all accepted ones handled", tally)
	}
	if tally := a.callTally().Add(b.callTally()); tally.OK+tally.Failed != tally.Sent || tally.Handled != tally.Sent {
		t.Errorf("calls: %v; want all handled and answered", tally)
	}
	t.Logf("pushes: %v", a.pushTally().Add(b.pushTally()))
	r.report()
}
