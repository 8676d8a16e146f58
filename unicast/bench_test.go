package unicast_test

import (
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// worlds returns node constructors for two networks: an open one, and one that authenticates names with TLS.
func worlds(b *testing.B) map[string]func(name string) *directory {
	w := newSecured(b)
	return map[string]func(string) *directory{
		"open": newWorld().node,
		"TLS":  func(name string) *directory { return w.node(b, name) },
	}
}

func BenchmarkRequest(b *testing.B) {
	for world, node := range worlds(b) {
		there, here := node("node2"), node("node1")
		for name, to := range map[string]string{"network": "node2", "self": "node1"} {
			b.Run(name+" "+world, func(b *testing.B) {
				listen(b, there, echo, unicast.Config{})
				m := listen(b, here, echo, unicast.Config{})
				ctx, body := b.Context(), make([]byte, 64)
				b.ReportAllocs()
				b.SetParallelism(32)
				b.RunParallel(func(pb *testing.PB) {
					for pb.Next() {
						if _, err := m.Request(ctx, to, "bench", body); err != nil {
							b.Error(err)
							return
						}
					}
				})
			})
		}
		b.Run("alone "+world, func(b *testing.B) {
			listen(b, there, echo, unicast.Config{})
			m := listen(b, here, echo, unicast.Config{})
			ctx, body := b.Context(), make([]byte, 64)
			b.ReportAllocs()
			for b.Loop() {
				if _, err := m.Request(ctx, "node2", "bench", body); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func BenchmarkPush(b *testing.B) {
	for world, node := range worlds(b) {
		to, from := node("node2"), node("node1")
		b.Run(world, func(b *testing.B) {
			there := listen(b, to, echo, unicast.Config{})
			m := listen(b, from, nil, unicast.Config{})
			ctx, body := b.Context(), make([]byte, 64)
			b.ReportAllocs()
			for b.Loop() {
				if err := m.Push(ctx, "node2", "bench", body); err != nil {
					b.Fatal(err)
				}
			}
			if err := m.Shutdown(ctx); err != nil {
				b.Fatal(err)
			}
			testwait.For(b, "all arrive", func() bool { return there.Stats().Push.Handled >= uint64(b.N) })
		})
	}
}

func BenchmarkStart(b *testing.B) {
	for world, node := range worlds(b) {
		there, here := grouped{node("w1")}, grouped{node("front")}
		for _, to := range []string{"w1", "@workers"} {
			for _, load := range []struct{ outstanding, size int }{{1, 64}, {64, 64}, {1024, 64}, {64, 16 << 10}} {
				b.Run(fmt.Sprintf("%s %s %dx%d", world, to, load.outstanding, load.size), func(b *testing.B) {
					listen(b, there, echoing(unicast.NewSlots(256)), unicast.Config{})
					m := listen(b, here, nil, unicast.Config{})
					f := newFlood(b, m, to, load.outstanding, load.size)
					b.ReportAllocs()
					b.ResetTimer()
					f.run(b.N)
					b.ReportMetric(float64(unicast.HandedOver(m))/float64(b.N), "general/op")
				})
			}
		}
	}
}
