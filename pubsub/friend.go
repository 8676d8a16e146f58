package pubsub

import (
	"context"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
)

// friendOptions holds the settings that only Parley's own packages may change.
type friendOptions = friend.Field[wiring.Options]

func (c *Config) wired() *wiring.Options { return friend.Own(&c.friendOptions) }

// topicsAPI holds the Topics methods that only Parley's other packages can call.
type topicsAPI struct{ t *Topics }

type topicsFriend = friend.Field[topicsAPI]

// Drain keeps local subscriptions open until the node's other handlers are idle, since those may still publish.
func (a topicsAPI) Drain(ctx context.Context, othersAreIdle func() bool) error {
	return a.t.drain(ctx, othersAreIdle)
}

// DroppedForLive returns Stats.Dropped, excluding the copies for subscribers that a receipt listed as down.
func (a topicsAPI) DroppedForLive() uint64 {
	a.t.pub.mu.Lock()
	defer a.t.pub.mu.Unlock()
	return a.t.pub.stats.Dropped
}

// AwaitConsumer is an option for handlers that only forward messages. During shutdown, the node calls f to wait for
// the consumer of those messages.
func (topicsAPI) AwaitConsumer(f func(context.Context)) SubscribeOption {
	return func(s *Subscription) { s.awaitConsumer = f }
}

// AlsoMatch adds patterns to a subscription that has no group. A message that matches several patterns is delivered
// once.
func (topicsAPI) AlsoMatch(patterns []string) SubscribeOption {
	return func(s *Subscription) { s.extraPatterns = patterns }
}

// Untrusted is an option for a subscription that must not slow publishers down for longer than Config.MaxLag, even if
// that would delay no other subscription.
func (topicsAPI) Untrusted() SubscribeOption {
	return func(s *Subscription) { s.isUntrusted = true }
}

// TryPublish is like Publish without options, but fails instead of waiting. On error, nothing was published, unless the
// error is ErrIncomplete.
func (a topicsAPI) TryPublish(ctx context.Context, topic string, body []byte) (Receipt, error) {
	return a.t.Publish(ctx, topic, body, withoutWaiting)
}
