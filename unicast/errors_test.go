package unicast_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast"
)

func TestFailureReachesTheCaller(t *testing.T) {
	simulated(t, func(t *testing.T) {
		want := &unicast.Failure{Code: "not_found", Text: "no order 7", Detail: []byte{0, 1, 0xff}}
		w := newWorld()
		mux := unicast.NewMux()
		there := w.listen(t, "node2", mux, unicast.Config{})
		m := w.listen(t, "node1", mux, unicast.Config{})
		mux.Func("bare", func(context.Context, unicast.Message) ([]byte, error) { return nil, want })
		mux.Func("wrapped", func(context.Context, unicast.Message) ([]byte, error) {
			return nil, fmt.Errorf("load: %w: %w", want, unicast.ErrBusy)
		})
		mux.Func("nested", func(ctx context.Context, _ unicast.Message) ([]byte, error) {
			return there.Request(ctx, "node1", "bare", nil)
		})
		mux.RouteStream("", unicast.StreamHandlerFunc(func(context.Context, *unicast.Stream) error { return want }))
		check := func(err error) {
			t.Helper()
			got, _ := errors.AsType[*unicast.Failure](err)
			if !reflect.DeepEqual(got, want) || !errors.Is(err, want) || errors.Is(err, &unicast.Failure{Code: "other"}) ||
				strings.Contains(err.Error(), "code=") {
				t.Errorf("got Failure %#v in %v, want %#v", got, err, want)
			}
		}
		for _, from := range []*unicast.Messenger{m, there} {
			for _, topic := range []string{"bare", "bare", "wrapped", "nested"} { // the second call is a duplicate
				check(wantFailure(t, from.Send(within(t), "node2", topic, nil, unicast.Key(topic)), unicast.HandlerFailed))
			}
		}
		s, err := m.Stream(within(t), "node2", "")
		if err == nil {
			_, err = s.Recv(within(t))
		}
		check(err)

		// Check the wire format that every release reads, for a message and for its duplicate.
		for range 2 {
			reply := rawRequest(t, w.url("node2", unicast.ServiceRep),
				&wirefmt.Envelope{Kind: codec.KindSend, ID: wirefmt.NewID(7, 1), From: "x", To: "node2", Topic: "bare"})
			if reply.Status != wirefmt.StatusHandlerError || reply.Text != "not_found: no order 7 [failure code=not_found detail=AAH_]" {
				t.Errorf("got reply %+v, want a handler error with the encoded failure", reply)
			}
		}
	})
}
