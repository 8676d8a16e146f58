package sp_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/sp"
)

// BenchmarkPublish measures fan-out from one publisher. The publisher waits for the subscribers so that no message is
// dropped.
func BenchmarkPublish(b *testing.B) {
	for _, subscribers := range []int{1, 8, 64} {
		for _, size := range benchSizes {
			b.Run(fmt.Sprintf("%d/%d", subscribers, size), func(b *testing.B) {
				pub := opened(b, sp.NewPublisher, sp.Config{})
				var received atomic.Int64
				window := int64(max(subscribers, (4<<20)/size)) // below QueueBytes, even if all for one subscriber
				step := max(1, window/16)
				progress := make(chan struct{}, 1)
				subs := make([]endpoint, subscribers)
				for i := range subs {
					sub := opened(b, sp.NewSubscriber, sp.Config{})
					sub.Subscribe("")
					subs[i] = sub
					go func() {
						for {
							if _, err := sub.Recv(b.Context()); err != nil { // the benchmark is over
								return
							}
							if received.Add(1)%step == 0 {
								select {
								case progress <- struct{}{}:
								default:
								}
							}
						}
					}()
				}
				join(b, pub, subs...)
				body := make([]byte, size)
				b.SetBytes(int64(size * subscribers))
				b.ReportAllocs()
				b.ResetTimer()
				for sent := int64(0); sent < int64(b.N*subscribers); sent += int64(subscribers) {
					if err := pub.Send(body); err != nil {
						b.Fatal(err)
					}
					for sent-received.Load() > window {
						<-progress
					}
				}
				for received.Load() < int64(b.N*subscribers) {
					time.Sleep(10 * time.Microsecond)
				}
				b.StopTimer()
				b.ReportMetric(float64(b.N*subscribers)/b.Elapsed().Seconds(), "msg/s")
				if st := pub.Stats(); st.Skipped > 0 {
					b.Fatalf("stats = %+v, want Skipped 0", st)
				}
			})
		}
	}
}

// BenchmarkPeer measures streaming and round trips between two peers.
func BenchmarkPeer(b *testing.B) {
	for _, size := range benchSizes {
		b.Run(fmt.Sprintf("stream/%d", size), func(b *testing.B) {
			from, to := opened(b, sp.NewPeer, sp.Config{}), opened(b, sp.NewPeer, sp.Config{})
			join(b, to, from)
			body := make([]byte, size)
			b.SetBytes(int64(size))
			b.ReportAllocs()
			b.ResetTimer()
			go func() {
				for range b.N {
					if from.Send(b.Context(), body) != nil {
						return
					}
				}
			}()
			for range b.N {
				if _, err := to.Recv(b.Context()); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run(fmt.Sprintf("echo/%d", size), func(b *testing.B) {
			from, to := opened(b, sp.NewPeer, sp.Config{}), opened(b, sp.NewPeer, sp.Config{})
			join(b, to, from)
			body := make([]byte, size)
			b.SetBytes(int64(size))
			b.ReportAllocs()
			b.ResetTimer()
			go func() {
				for {
					m, err := to.Recv(b.Context())
					if err != nil || to.SendTo(b.Context(), m.Source, m.Body) != nil {
						return
					}
				}
			}()
			for range b.N {
				if err := from.Send(b.Context(), body); err != nil {
					b.Fatal(err)
				}
				if _, err := from.Recv(b.Context()); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
