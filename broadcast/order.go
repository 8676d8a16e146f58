package broadcast

import (
	"context"
	"sync"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
)

// senders records the instances from which reliable broadcasts have arrived. Best-effort messages are unordered, so
// they are not tracked.
type senders struct {
	mu   sync.Mutex
	seen window[struct{}]
}

// isInOrder records the sending instance of a reliable message. It returns false if the sender has restarted and a
// message from its newer instance has already arrived.
func (b *Broadcaster) isInOrder(ctx context.Context, env *wirefmt.Envelope) bool {
	x := &b.senders
	keyFor := func(instance uint64) key { return key{env.From, wirefmt.NewID(instance, 0)} }
	isSeen := func(instance uint64) bool {
		_, ok := x.seen.get(keyFor(instance))
		return ok
	}
	from := wiring.Fence{Lineages: b.node.Router(), Name: env.From, Instance: env.ID.Instance(), HasDelivered: isSeen}
	x.mu.Lock()
	defer x.mu.Unlock()
	if !isSeen(from.Instance) {
		from.AwaitListed(ctx, &x.mu)
		x.seen.put(keyFor(from.Instance), struct{}{})
	}
	return !from.IsFenced()
}
