package hub

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
)

func TestClientHandlerOfAQueryOutlivesItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		defer w.Close()
		var events []api.ListenerEvent
		w.attach(t.Context(), api.ListenOptions{Answer: true}, func(ev api.ListenerEvent) *api.Answer {
			events = append(events, ev)
			return nil
		})
		caller, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		results := make(chan error, 2)
		for range 2 { // the listener has one slot
			go func() {
				_, err := w.Handle(wiring.WithQuery(t.Context(), caller), mail(codec.KindRequest, "t", ""))
				results <- err
			}()
		}
		if err := <-results; !errors.Is(err, ErrNotStarted) {
			t.Errorf("the request that waited: got %v, want ErrNotStarted", err)
		}
		synctest.Sleep(time.Minute)
		if len(events) != 2 || !events[1].Message.Deadline.IsZero() {
			t.Fatalf("got %+v, want one message without a deadline, and no cancellation", events)
		}
		w.Answer(events[0].ListenerID, events[1].Seq, api.Answer{})
		if err := <-results; err != nil {
			t.Errorf("the request that started: got %v, want nil", err)
		}
	})
}
