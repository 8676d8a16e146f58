package unicast_test

import (
	"context"
	"errors"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

func traced(t *testing.T) (context.Context, codec.Headers) {
	h, err := codec.NewHeaders("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
	if err != nil {
		t.Fatal(err)
	}
	return unicast.WithHeaders(within(t), h), h
}

// everyKind returns a Mux that reports messages and streams to came.
func everyKind(came chan unicast.Message) *unicast.Mux {
	mux := unicast.NewMux()
	mux.Route("*", noted(came))
	mux.RouteStream("*", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		body, err := s.Recv(ctx)
		came <- unicast.Message{Topic: s.Topic(), Headers: s.Headers(), Body: body}
		return err
	}))
	return mux
}

// sendEveryKind sends five messages.
func sendEveryKind(ctx context.Context, m *unicast.Messenger, node string, body []byte) error {
	s, err := m.Stream(ctx, node, "stream")
	if err != nil {
		return err
	}
	_, err = m.Request(ctx, node, "request", body)
	return errors.Join(err, s.Send(ctx, body), s.CloseWrite(ctx), m.Push(ctx, node, "push", body),
		m.Send(ctx, node, "send", body), m.Send(ctx, node, "accepted", body, unicast.Accepted))
}

func TestHeadersOnEveryKind(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, came, cfg := newWorld(), make(chan unicast.Message, 5), unicast.Config{MaxMessage: 8 << 10}
		m := w.listen(t, "node1", everyKind(came), cfg)
		w.listen(t, "node2", everyKind(came), cfg)
		ctx, want := traced(t)
		for _, node := range []string{"node1", "node2"} {
			if err := sendEveryKind(ctx, m, node, make([]byte, cfg.MaxMessage)); err != nil {
				t.Fatal(err)
			}
			for range 5 {
				if got := testwait.Receive(t, "a message", came); got.Headers != want {
					t.Errorf("%s at %s: got headers %v, want %v", got.Topic, node, got.Headers, want)
				}
			}
		}
	})
}
