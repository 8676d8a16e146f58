package unicast

import (
	"context"
	"hash/crc32"
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/flow"
)

// FuzzStream feeds untrusted frames to a Messenger's streams: raw bytes, and frames constructed to be almost valid.
func FuzzStream(f *testing.F) {
	fuzzing.Add(f, []byte{})
	fuzzing.Add(f, []byte{0, 1, 0, 5, 1, 1, 2, 3, 4, 5})                   // open, data
	fuzzing.Add(f, []byte{0, 3, 0, 9, 1, 1, 0, 5, 1, 2, 0, 0, 4, 5, 6, 7}) // early, end, reset
	frame := wirefmt.StreamFrame{ID: wirefmt.NewID(7, 1), Opener: true, Open: true, ToInstance: 42, Text: "take", Credit: wirefmt.StreamCredit{Limit: minStreamWindow}}
	raw, err := frame.Append([]byte{255})
	if err != nil {
		f.Fatal(err)
	}
	fuzzing.Add(f, raw)

	const window, most = 1 << 10, 16
	mux := NewMux()
	err = mux.RouteStream("take", StreamHandlerFunc(func(ctx context.Context, s *Stream) error {
		_, err := io.Copy(io.Discard, s.Reader(ctx))
		return err
	}))
	if err != nil {
		f.Fatal(err)
	}
	err = mux.RouteStream("hold", StreamHandlerFunc(func(ctx context.Context, s *Stream) error {
		<-ctx.Done()
		return nil
	}))
	if err != nil {
		f.Fatal(err)
	}
	deliver := func(t *testing.T, m *Messenger, body []byte) {
		env := wirefmt.Envelope{Kind: codec.KindRequest, ID: wirefmt.NewID(7, 1), From: "x", To: "node1", Topic: protocol.TopicStream, Body: body}
		raw, err := env.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		var answer []byte
		fuzzing.Allocs(t, len(raw), func() {
			answer = m.onRequest(context.Background(), sp.Inbound{Body: raw, Remote: &net.TCPAddr{}})
		})
		reply, err := wirefmt.ParseReply(answer, wirefmt.MaxText)
		if err != nil {
			t.Fatalf("the node's own reply does not parse: %v", err)
		}
		if f, _ := wirefmt.ParseStreamFrame(body); f.Fetch && !f.Open {
			if _, err := wirefmt.ParseStreamFrame(reply.Body); err != nil && reply.Body != nil {
				t.Fatalf("the node's own frame does not parse: %v", err)
			}
		} else if reply.Status == wirefmt.StatusOK {
			if _, err := wirefmt.ParseStreamAck(reply.Body); err != nil {
				t.Fatalf("the node's own ack does not parse: %v", err)
			}
		}
		if s := m.Stats().Streams; s.Open > most || s.Waiting > s.Open*window {
			t.Fatalf("got stats %+v, which exceed the limits", s)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := ListenOn(nowhere{}, mux, Config{ // a new Messenger, because the IDs of finished streams are remembered
			MaxMessage: 100, StreamWindow: window, MaxStreams: most, StreamTimeout: 20 * time.Millisecond,
			Logger: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		next := func() byte {
			if len(b) == 0 {
				return 0
			}
			x := b[0]
			b = b[1:]
			return x
		}
		if len(b) > 0 && b[0] == 255 {
			deliver(t, m, b[1:])
			return
		}
		whole := make([]byte, 2*window) // a sequence of small messages
		for i := range whole {
			whole[i] = byte(i % 7)
		}
		for i := range uint64(3) {
			open := wirefmt.StreamFrame{ID: wirefmt.NewID(7, i), Opener: true, Open: true, ToInstance: 42, Text: "take", Credit: wirefmt.StreamCredit{Limit: minStreamWindow}}
			if i == 2 {
				open.Text = "hold"
			}
			body, err := open.Append(nil)
			if err != nil {
				t.Fatal(err)
			}
			deliver(t, m, body)
		}
		if m.Stats().Streams.Accepted == 0 {
			t.Fatal("no stream was opened, so the frames would test nothing")
		}
		for len(b) > 0 {
			f := wirefmt.StreamFrame{ID: wirefmt.NewID(7, uint64(next()%4)), Opener: true, ToInstance: 42}
			kind := next()
			f.Offset = uint64(next())<<4 | uint64(next())
			if kind&1 != 0 {
				end := min(f.Offset+uint64(next()), uint64(len(whole)))
				f.Offset = min(f.Offset, end)
				f.Data = whole[f.Offset:end]
				f.Sum = crc32.Checksum(whole[:end], flow.Castagnoli)
			}
			f.Fin = kind&2 != 0
			if kind&4 != 0 {
				f.Sum++
			}
			if kind&8 != 0 {
				f.Credit = wirefmt.StreamCredit{Limit: f.Offset, Consumed: f.Offset, Stopped: kind&16 != 0}
			}
			if kind&32 != 0 {
				f.Reset, f.Fin, f.Data = wirefmt.StreamReset(kind>>6), false, nil
			}
			if kind&192 == 128 {
				f.Opener = false
			}
			body, err := f.Append(nil)
			if err != nil {
				continue
			}
			deliver(t, m, body)
		}
	})
}
