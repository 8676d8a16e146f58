package broadcast

import (
	"context"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
)

// friendOptions holds the settings that only Parley's own packages may change.
type friendOptions = friend.Field[wiring.Options]

func (c *Config) wired() *wiring.Options { return friend.Own(&c.friendOptions) }

// broadcasterAPI holds the Broadcaster methods that only Parley's other packages can call.
type broadcasterAPI struct{ b *Broadcaster }

type broadcasterFriend = friend.Field[broadcasterAPI]

// AwaitCarrier waits until a member has the best-effort messages that were accepted so far. It returns false if ctx is
// done first, or a message has expired.
func (a broadcasterAPI) AwaitCarrier(ctx context.Context) bool {
	o := a.b.outgoing
	o.mu.Lock()
	defer o.mu.Unlock()
	target := o.log.end()
	isSettled := o.progress.Await(&o.mu, ctx.Done(), a.b.ctx.Done(), func() bool { return o.confirmed >= target })
	return isSettled && o.expired.number == 0
}

// Audience returns the nodes that a query addresses: the members of group, or all members, including this node, if
// group is empty. The live nodes are sorted. It fails if there are no such nodes, even counting those that are down.
func (a broadcasterAPI) Audience(ctx context.Context, group string) (live []string, unreached map[string]error, err error) {
	return a.b.queryAudience(ctx, group)
}
