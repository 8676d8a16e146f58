package sp_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/sp"
)

var benchSizes = []int{64, 1 << 10, 64 << 10}

// BenchmarkPush measures the one-way throughput of one sender, until the last message is handled.
func BenchmarkPush(b *testing.B) {
	for _, size := range benchSizes {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			var handled atomic.Int64
			all := make(chan struct{}, 1)
			want := int64(-1)
			pull := newPuller(b, func(context.Context, sp.Inbound) {
				if handled.Add(1) == atomic.LoadInt64(&want) {
					all <- struct{}{}
				}
			}, sp.Config{})
			push := newPusher(b, pull.URL(), sp.Config{})
			ctx, body := b.Context(), make([]byte, size)
			b.SetBytes(int64(size))
			b.ReportAllocs()
			atomic.StoreInt64(&want, int64(b.N))
			b.ResetTimer()
			for range b.N {
				if err := push.Send(ctx, body); err != nil {
					b.Fatal(err)
				}
			}
			<-all
		})
	}
}

// BenchmarkPusher is like BenchmarkPush, but uses a Pusher with one or more connections.
func BenchmarkPusher(b *testing.B) {
	for _, connections := range []int{1, 4} {
		for _, size := range benchSizes {
			b.Run(fmt.Sprintf("%d/%d", connections, size), func(b *testing.B) {
				var handled atomic.Int64
				push := openPusher(b, sp.Config{})
				for range connections {
					pull := newPuller(b, func(context.Context, sp.Inbound) { handled.Add(1) }, sp.Config{})
					if err := push.Dial(pull.URL()); err != nil {
						b.Fatal(err)
					}
				}
				if err := push.WaitConnected(within(b, soon), connections); err != nil {
					b.Fatal(err)
				}
				ctx, body := b.Context(), make([]byte, size)
				b.SetBytes(int64(size))
				b.ReportAllocs()
				b.ResetTimer()
				for range b.N {
					if err := push.Send(ctx, body); err != nil {
						b.Fatal(err)
					}
				}
				for handled.Load() < int64(b.N) {
					time.Sleep(10 * time.Microsecond)
				}
			})
		}
	}
}

// BenchmarkRequest measures requests on one connection at several levels of concurrency.
func BenchmarkRequest(b *testing.B) {
	for _, outstanding := range []int{1, 64} {
		for _, size := range benchSizes {
			b.Run(fmt.Sprintf("%d/%d", outstanding, size), func(b *testing.B) {
				rep := newReplier(b, echo, sp.Config{})
				req := newRequester(b, rep.URL(), sp.Config{})
				benchmarkRequests(b, outstanding, size, func(ctx context.Context, x *sp.Exchange) error { return req.Do(ctx, x) })
			})
		}
	}
}

// BenchmarkRequester is like BenchmarkRequest, but uses a Requester with one or more connections.
func BenchmarkRequester(b *testing.B) {
	for _, connections := range []int{1, 4} {
		for _, balance := range []sp.Balance{sp.RoundRobin, sp.LeastInFlight, sp.Nearest} {
			if connections == 1 && balance != sp.RoundRobin {
				continue
			}
			for _, outstanding := range []int{1, 64} {
				b.Run(fmt.Sprintf("%d/%d/%d/64", connections, balance, outstanding), func(b *testing.B) {
					req := openRequester(b, sp.Config{Balance: balance})
					for range connections {
						if err := req.Dial(newReplier(b, echo, sp.Config{}).URL()); err != nil {
							b.Fatal(err)
						}
					}
					if err := req.WaitConnected(within(b, soon), connections); err != nil {
						b.Fatal(err)
					}
					benchmarkRequests(b, outstanding, 64, func(ctx context.Context, x *sp.Exchange) error { return req.Do(ctx, x) })
				})
			}
		}
	}
}

func benchmarkRequests(b *testing.B, outstanding, size int, do func(context.Context, *sp.Exchange) error) {
	ctx, body := b.Context(), make([]byte, size)
	b.SetBytes(int64(size))
	b.ReportAllocs()
	var left atomic.Int64
	left.Store(int64(b.N))
	done := make(chan struct{})
	deadline := time.Now().Add(time.Hour)
	b.ResetTimer()
	for range outstanding {
		go func() {
			defer func() { done <- struct{}{} }()
			x := sp.Exchange{Body: body, Reply: make([]byte, 0, size), Deadline: deadline}
			for left.Add(-1) >= 0 {
				x.Reply = x.Reply[:0]
				if err := do(ctx, &x); err != nil {
					b.Error(err)
					return
				}
			}
		}()
	}
	for range outstanding {
		<-done
	}
}
