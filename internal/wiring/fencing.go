package wiring

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// gossipWait is how long the first message from an instance waits for the gossip that announces it.
const gossipWait = time.Second

// Fence prevents the messages of a dead instance from being delivered after those of its successor. The kernel keeps
// sending for a killed process, so its messages can arrive long after the node has restarted. A receiver creates a
// Fence for the instance whose message has arrived.
type Fence struct {
	Lineages underlay.Lineages // the receiver's view
	Name     string
	Instance uint64

	// HasDelivered reports whether the receiver has accepted a message of an instance of Name.
	HasDelivered func(instance uint64) bool
}

func (s Fence) lineage() underlay.Lineage {
	return s.Lineages.Lineage(s.Name, s.Instance)
}

// IsFenced reports whether the message must be dropped because a message from the sender's successor has already been
// delivered.
func (s Fence) IsFenced() bool {
	lineage := s.lineage()
	return slices.Contains(lineage.Former, s.Instance) && s.HasDelivered(lineage.Current)
}

// AwaitListed waits, for up to gossipWait, until the sender's instance is known. Call it before delivering the
// instance's first message. A restarted node's messages can arrive before the gossip that IsFenced needs to block its
// predecessor. mu guards HasDelivered, and is unlocked during the wait.
func (s Fence) AwaitListed(ctx context.Context, mu *sync.Mutex) {
	backoff := await.Backoff{Min: 10 * time.Millisecond, Max: gossipWait / 10}
	for start := time.Now(); time.Since(start) < gossipWait && ctx.Err() == nil; {
		if lineage := s.lineage(); !lineage.Unknown || !s.HasDelivered(lineage.Current) {
			return
		}
		mu.Unlock()
		backoff.Sleep(ctx)
		mu.Lock()
	}
}
