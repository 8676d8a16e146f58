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

// ReleaseMessenger stops sending direct broadcasts through the Messenger, so that a hung member cannot delay the
// Messenger's shutdown. It first gives the members time to acknowledge. Any remaining messages are sent to the gossip
// port.
func (a broadcasterAPI) ReleaseMessenger(ctx context.Context) {
	a.b.outgoing.drain(ctx)
	a.b.outgoing.stopCalls()
}

// Audience returns the nodes that a query addresses: the members of group, or all members, including this node, if
// group is empty. The live nodes are sorted. It fails if there are no such nodes, even counting those that are down.
func (a broadcasterAPI) Audience(ctx context.Context, group string) (live []string, unreached map[string]error, err error) {
	return a.b.queryAudience(ctx, group)
}
