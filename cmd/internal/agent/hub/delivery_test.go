package hub

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/flush"
)

// offerSink takes each message that it is offered, and notes its topic.
type offerSink struct {
	api.Sink
	heard chan string
}

func (s offerSink) Offer(_ uint64, m *api.Message, _ *flush.Batch) bool {
	s.heard <- "offered " + m.Topic
	return true
}

func TestOfferOvertakesNoEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, heard, room := newWorld(), make(chan string, 4), make(chan struct{})
		w.attach(t.Context(), api.ListenOptions{Sink: offerSink{heard: heard}}, func(r api.ListenerEvent) *api.Answer {
			if r.Message != nil {
				<-room
				heard <- "yielded " + r.Message.Topic
			}
			return nil
		})
		pushAtRest := func(topic string, size int) {
			synctest.Wait()
			w.push("n2", topic, strings.Repeat("x", size))
		}
		pushAtRest("first", 1)
		pushAtRest("large", maxOffered+1)
		pushAtRest("behind", 1)
		close(room)
		pushAtRest("last", 1)
		for _, want := range []string{"offered first", "yielded large", "yielded behind", "offered last"} {
			expect(t, "the next message", <-heard, want)
		}
	})
}
