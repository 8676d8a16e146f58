package hub

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/flush"
)

// offerSink accepts every offered message and records its topic.
type offerSink struct {
	api.Sink
	topics chan string
}

func (s offerSink) Offer(_ uint64, m *api.Message, _ *flush.Batch) bool {
	s.topics <- "offered " + m.Topic
	return true
}

func TestOfferDoesNotOvertakeQueuedEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, topics, unblock := newTestHub(), make(chan string, 4), make(chan struct{})
		w.attach(t.Context(), api.ListenOptions{Sink: offerSink{topics: topics}}, func(r api.ListenerEvent) *api.Answer {
			if r.Message != nil {
				<-unblock
				topics <- "yielded " + r.Message.Topic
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
		close(unblock)
		pushAtRest("last", 1)
		for _, want := range []string{"offered first", "yielded large", "yielded behind", "offered last"} {
			expect(t, "the next message", <-topics, want)
		}
	})
}
