package unicast_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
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

// An outdatedPeer is a directory in which node2 accepts only small headers.
type outdatedPeer struct{ *directory }

func (outdatedPeer) IsOutdated(node string) bool { return node == "node2" }

func TestOutdatedNodeGetsNoLargeHeaders(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, came := newWorld(), make(chan unicast.Message, 5)
		w.listen(t, "node2", everyKind(came), unicast.Config{})
		m := listen(t, outdatedPeer{w.node("node1")}, noListener, unicast.Config{})
		large, _ := codec.NewHeaders("token", strings.Repeat("t", 2000))
		ctx := unicast.WithHeaders(within(t), large)
		_, streamErr := m.Stream(ctx, "node2", "stream")
		for _, err := range []error{streamErr, m.Send(ctx, "node2", "send", nil), m.Push(ctx, "node2", "push", nil)} {
			if e := wantFailure(t, err, unicast.NotDelivered, unicast.ErrNotUnderstood); !strings.Contains(e.Error(), "upgrade node2") {
				t.Errorf("the error does not name the node to upgrade: %v", e)
			}
		}
		if friend.Of(m).Start(unicast.WithHeaders(t.Context(), large), new(wiring.Call), codec.KindSend, "node2", "send", nil, time.Minute, wiring.CallOptions{}, nil, nil) {
			t.Error("Start accepted the call, want it left to Send")
		}
		if len(came) > 0 {
			t.Errorf("%d messages arrived, want none", len(came))
		}
	})
}

func TestRejectedHeaderFailsACallToTheSameNode(t *testing.T) {
	simulated(t, func(t *testing.T) {
		m := newWorld().listen(t, "node1", echo, unicast.Config{})
		var h codec.Headers
		h.Set("token", strings.Repeat("t", codec.MaxHeaderBytes))
		ctx := unicast.WithHeaders(within(t), h)
		wantFailure(t, m.Send(ctx, "node1", "t", nil), unicast.NotDelivered)
		wantFailure(t, m.Push(ctx, "node1", "t", nil), unicast.NotDelivered)
	})
}
