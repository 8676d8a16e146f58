package pubsub

import (
	"context"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
)

// friendOptions holds the settings that only Parley's own packages may change.
type friendOptions = friend.Field[wiring.Options]

func (c *Config) wired() *wiring.Options { return friend.Own(&c.friendOptions) }

// topicsAPI is what Parley's other packages may do with a Topics.
type topicsAPI struct{ t *Topics }

type topicsFriend = friend.Field[topicsAPI]

// Drain keeps local subscriptions open until the node's other handlers are idle, since those may still publish.
func (a topicsAPI) Drain(ctx context.Context, othersAreIdle func() bool) error {
	return a.t.drain(ctx, othersAreIdle)
}

// DroppedForLive is Stats.Dropped without the copies for subscribers that a receipt has listed as down.
func (a topicsAPI) DroppedForLive() uint64 {
	a.t.pub.mu.Lock()
	defer a.t.pub.mu.Unlock()
	return a.t.pub.stats.Dropped
}

// AwaitConsumer is for a handler that only forwards messages. A stopping node calls f to wait for their consumer.
func (topicsAPI) AwaitConsumer(f func(context.Context)) SubscribeOption {
	return func(s *Subscription) { s.awaitConsumer = f }
}

// AlsoMatch adds patterns to a subscription without a group. A message that matches several arrives once.
func (topicsAPI) AlsoMatch(patterns []string) SubscribeOption {
	return func(s *Subscription) { s.further = patterns }
}
