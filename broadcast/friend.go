package broadcast

import (
	"context"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
)

// friendOptions holds the settings that only Parley's own packages may change.
type friendOptions = friend.Field[wiring.Options]

func (c *Config) wired() *wiring.Options { return friend.Own(&c.friendOptions) }

// broadcasterAPI is what Parley's other packages may do with a Broadcaster.
type broadcasterAPI struct{ b *Broadcaster }

type broadcasterFriend = friend.Field[broadcasterAPI]

// Drain waits until the members have acknowledged this node's direct broadcasts, for as long as that is worthwhile.
func (a broadcasterAPI) Drain(ctx context.Context) { a.b.outgoing.drain(ctx) }

// Audience returns the nodes that a query is for: the members of group, or all members if group is empty, including
// this node. The live ones are sorted. It fails if there is no such node, not even one that is down.
func (a broadcasterAPI) Audience(ctx context.Context, group string) (live []string, unreached map[string]error, err error) {
	return a.b.queryAudience(ctx, group)
}
