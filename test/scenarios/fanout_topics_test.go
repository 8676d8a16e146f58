package scenarios

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/unicast"
)

// addTopicReplica adds a replica that handles each topic concurrently, as a broadcast or a published message, in the
// given time. It returns the numbers of messages that have started.
func (s *service) addTopicReplica(work map[string]time.Duration) map[string]*atomic.Int64 {
	started := make(map[string]*atomic.Int64)
	for topic := range work {
		started[topic] = new(atomic.Int64)
	}
	handle := func(ctx context.Context, m parley.Message) ([]byte, error) {
		started[m.Topic].Add(1)
		return constant(work[m.Topic]).Handle(ctx, m)
	}
	s.addReplica(parley.Config{OrderByTopic: true, Handler: parley.HandlerFunc(handle)})
	for topic := range work {
		sub, err := s.replicas[len(s.replicas)-1].Topics.Subscribe(topic, func(ctx context.Context, _ parley.Published) error {
			_, err := handle(ctx, parley.Message{Topic: topic})
			return err
		})
		must(s.t, err)
		must(s.t, sub.Known(s.t.Context()))
	}
	return started
}

// The member keeps answering on the topic "good", so as a whole it is neither hung nor slow.
func TestBadHandlerOfOneTopicLimitsNoBroadcastToTheOthers(t *testing.T) {
	const length = 3 * time.Second
	for work, rate := range map[time.Duration]float64{50 * ms: 50, time.Hour: 150} {
		for name, send := range confirmedCalls {
			t.Run(fmt.Sprint(name, "/", work), func(t *testing.T) {
				withService(t, 1, func(t *testing.T, s *service) {
					quick := map[string]time.Duration{"good": 5 * ms, "bad": 5 * ms}
					healthy := s.addTopicReplica(quick)
					s.addTopicReplica(quick)
					s.addTopicReplica(map[string]time.Duration{"good": 5 * ms, "bad": work})
					var offers sync.WaitGroup
					for topic, rate := range map[string]float64{"good": 150, "bad": rate} {
						offers.Go(func() {
							var calls atomic.Int64
							s.offer(rate, length, 500*ms, func(ctx context.Context, _ *unicast.Messenger, _ int) error {
								calls.Add(1)
								_, _ = send(ctx, s.callers[0], topic, nil)
								return nil
							}).wait()
							if got, want := healthy[topic].Load(), calls.Load(); got != want {
								t.Errorf("a healthy replica has got %d of %d calls on %q", got, want, topic)
							}
						})
					}
					offers.Wait()
				})
			})
		}
	}
}
