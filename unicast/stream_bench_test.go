package unicast_test

import (
	"context"
	"fmt"
	"io"
	"testing"

	"github.com/parley-mesh/parley/unicast"
)

// BenchmarkStream measures one-way messages of several sizes.
func BenchmarkStream(b *testing.B) {
	for _, size := range []int{64, 1 << 10, 16 << 10, 256 << 10} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			w := newWorld()
			w.listen(b, "node2", streaming("take", func(ctx context.Context, s *unicast.Stream) error {
				for {
					if _, err := s.Recv(ctx); err != nil {
						return nil
					}
				}
			}), unicast.Config{})
			m := w.listen(b, "node1", echo, unicast.Config{})
			ctx, msg := b.Context(), make([]byte, size)
			s, err := m.Stream(ctx, "node2", "take")
			if err != nil {
				b.Fatal(err)
			}
			b.SetBytes(int64(size))
			b.ReportAllocs()
			for b.Loop() {
				if err := s.Send(ctx, msg); err != nil {
					b.Fatal(err)
				}
			}
			if err := s.CloseWrite(ctx); err != nil {
				b.Fatal(err)
			}
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "msgs/s")
		})
	}
}

// BenchmarkStreamBytes measures one large body from a Writer to a Reader.
func BenchmarkStreamBytes(b *testing.B) {
	w := newWorld()
	w.listen(b, "node2", streaming("take", func(ctx context.Context, s *unicast.Stream) error {
		_, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, s.Reader(ctx), make([]byte, 64<<10))
		return err
	}), unicast.Config{})
	m := w.listen(b, "node1", echo, unicast.Config{})
	ctx, body := b.Context(), make([]byte, 1<<20)
	s, err := m.Stream(ctx, "node2", "take")
	if err != nil {
		b.Fatal(err)
	}
	out := s.Writer(ctx)
	b.SetBytes(int64(len(body)))
	b.ReportAllocs()
	for b.Loop() {
		if _, err := out.Write(body); err != nil {
			b.Fatal(err)
		}
	}
	if err := s.CloseWrite(ctx); err != nil {
		b.Fatal(err)
	}
}

// BenchmarkStreamRoundTrip measures a message and its echo.
func BenchmarkStreamRoundTrip(b *testing.B) {
	w := newWorld()
	w.listen(b, "node2", streaming("echo", echoStream), unicast.Config{})
	m := w.listen(b, "node1", echo, unicast.Config{})
	ctx, msg := b.Context(), make([]byte, 64)
	s, err := m.Stream(ctx, "node2", "echo")
	if err != nil {
		b.Fatal(err)
	}
	defer s.Close()
	b.ReportAllocs()
	for b.Loop() {
		if err := s.Send(ctx, msg); err != nil {
			b.Fatal(err)
		}
		if _, err := s.Recv(ctx); err != nil {
			b.Fatal(err)
		}
	}
}
