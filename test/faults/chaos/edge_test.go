//go:build integration

package chaos_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/history"
)

// Handlers take about as long as a Replier waits before it hands reading to another goroutine. Concurrent requests
// give that goroutine something to read, and connection churn makes buffers get reused.
func TestHandlersNearReaderHandoff(t *testing.T) {
	t.Parallel()
	r := newRun(t)
	replier, err := sp.ListenReplier("tcp://127.0.0.1:0", func(_ context.Context, in sp.Inbound) []byte {
		m, ok := r.node.Handled(in.Body)
		if !ok {
			return nil
		}
		if rnd := rand.New(rand.NewPCG(r.seed, m.Seq)); rnd.IntN(8) == 0 {
			end := time.Now().Add(time.Duration(500+rnd.IntN(2000)) * time.Microsecond)
			if rnd.IntN(2) == 0 {
				time.Sleep(time.Until(end))
			}
			for time.Now().Before(end) {
			}
		}
		if again, err := history.Parse(in.Body); err != nil || again != *m {
			r.h.Wrong("a body changed while it was handled: %v, %v", again, err)
		}
		return m.Reply(r.node.Name(), 200).Append(in.Scratch)
	}, sp.Config{Logger: silent})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = replier.Close() })
	var lanes sync.WaitGroup
	for lane := range 3 {
		lanes.Go(func() {
			rnd := r.newRand("lane %d", lane)
			for path := uint32(1); !r.over(); path++ {
				ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
				q, err := sp.DialRequestConn(ctx, replier.URL(), sp.Config{Logger: silent})
				cancel()
				if err != nil {
					r.abort("%v", err)
					return
				}
				var callers sync.WaitGroup
				for i := range 24 {
					s := r.sender(history.Request, "lane %d connection %d caller %d", lane, path, i)
					n := 1 + rnd.IntN(40)
					callers.Go(func() {
						for range n {
							m := s.Next(path, 300)
							ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
							reply, err := q.Request(ctx, m.Append(nil))
							cancel()
							switch {
							case errors.Is(err, sp.ErrNotSent):
								s.Returned(m.Seq, history.Refused)
							case err != nil:
								s.Returned(m.Seq, history.Unknown)
							default:
								s.Return(m, history.Return{Outcome: history.OK, Reply: reply})
								continue
							}
							select {
							case <-q.Done():
							case <-time.After(waitLimit):
								r.h.Wrong("%v, and the connection does not end", err)
							}
							return
						}
					})
				}
				if rnd.IntN(2) == 0 {
					time.Sleep(time.Duration(rnd.IntN(10)) * time.Millisecond)
					_ = q.Close()
				}
				r.wait("the calls return", &callers)
				_ = q.Close()
			}
		})
	}
	r.watch(floor{handled: 2000})
	lanes.Wait()
	_ = replier.Close()
	r.h.Settle()
	r.report()
}

// Contexts and deadlines expire just as the reply arrives. Both repeatedly interrupt the reading caller, and the
// connection must survive.
func TestContextsExpiringAsReplyArrives(t *testing.T) {
	t.Parallel()
	r := newRun(t)
	replier, err := sp.ListenReplier("tcp://127.0.0.1:0", func(_ context.Context, in sp.Inbound) []byte {
		m, ok := r.node.Handled(in.Body)
		if !ok {
			return nil
		}
		return m.Reply(r.node.Name(), m.Size).Append(in.Scratch)
	}, sp.Config{Logger: silent})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = replier.Close() })
	q, err := sp.DialRequestConn(within(t, waitLimit), replier.URL(), sp.Config{Logger: silent})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = q.Close() })
	var callers sync.WaitGroup
	for i := range 2 {
		s := r.sender(history.Request, "caller %d", i)
		rnd := r.newRand("caller %d", i)
		callers.Go(func() {
			micros := func(n int) time.Duration { return time.Duration(rnd.IntN(n)) * time.Microsecond }
			for !r.over() {
				n := 200
				if rnd.IntN(20) == 0 {
					n = 20 << 10 // takes several reads and writes
				}
				m := s.Next(1, n)
				ctx, cancel := context.WithTimeout(context.Background(), micros(300))
				x := sp.Exchange{Body: m.Append(nil), Deadline: time.Now().Add(micros(200))}
				err := q.Do(ctx, &x)
				switch {
				case err == nil:
					s.Return(m, history.Return{Outcome: history.OK, Reply: x.Reply})
				case errors.Is(err, sp.ErrNotSent):
					s.Returned(m.Seq, history.Refused)
				default:
					s.Returned(m.Seq, history.Unknown)
				}
				if err != nil && (errors.Is(err, sp.ErrConnectionLost) || ctx.Err() == nil && !errors.Is(err, context.DeadlineExceeded)) {
					r.abort("unexpected error on a healthy connection: %v", err)
				}
				cancel()
			}
		})
	}
	r.watch(floor{handled: 2000})
	r.wait("the calls return", &callers)
	_ = q.Close()
	_ = replier.Close()
	r.h.Settle()
	r.checkStats("the requester", q.Stats())
	r.report()
}
