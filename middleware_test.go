package parley_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

func TestMiddlewareOfSubscriptions(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b"})
		var arrived notes
		subscribe := func(pattern string, opts ...parley.SubscribeOption) {
			s, err := parley.Subscribe(a, pattern, func(_ context.Context, m parley.Published, _ any) error {
				arrived.add("%s kept=%v", m.Topic, m.Kept)
				return nil
			}, opts...)
			must(t, err)
			must(t, s.Known(t.Context()))
		}
		mark := func(name string) func(parley.Handler) parley.Handler {
			return func(next parley.Handler) parley.Handler {
				return parley.HandlerFunc(func(ctx context.Context, m parley.Message) ([]byte, error) {
					switch m.Topic {
					case "early.rejected":
						return nil, errors.New("not for this node")
					case "early.unrelated":
						return next.Handle(context.Background(), m)
					}
					m.Topic += " " + name + m.Group
					return next.Handle(ctx, m)
				})
			}
		}
		publish := func(topic string, option parley.PublishOption) error {
			return errorOf(parley.Publish(t.Context(), b, topic, 1, option))
		}

		subscribe("early.*")
		a.Topics.Use(mark("first"))
		a.Topics.Use(mark("second"))
		must(t, publish("kept", parley.Keep))
		subscribe("kept")
		subscribe("job", parley.InGroup("workers"))
		must(t, publish("early.one", parley.Acked))
		must(t, publish("job", parley.Acked))
		for topic, want := range map[string]string{"early.rejected": "not for this node", "early.unrelated": "unrelated context"} {
			if err := publish(topic, parley.Acked); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v", topic, err)
			}
		}
		time.Sleep(time.Second)
		arrived.want(t, "early.one first second kept=false", "kept first second kept=true", "job first@workers second@workers kept=false")
	})
}
