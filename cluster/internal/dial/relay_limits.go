package dial

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// These constants limit the connections that a home or relay forwards, in total and for each caller. Further ones are
// refused with underlay.ErrRelayFull, and the caller then closes its idle connections or tries another node.
const (
	MaxRelayed        = 4096
	MaxRelayedPerName = 256
	mailboxRelaySlots = 32 // extra allowance for a caller's mailbox and gossip, so that other connections cannot starve messages
)

type relaySlots struct {
	mu     sync.Mutex // guards the fields, and each callerUsage's count
	all    int
	byName map[string]*callerUsage
}

type callerUsage struct {
	count int
	bytes pace.Meter
}

func (c *relaySlots) take(name string, limit int) (_ *callerUsage, release func(), _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	share := cmp.Or(c.byName[name], new(callerUsage))
	if c.all >= MaxRelayed || share.count >= limit {
		return nil, nil, fmt.Errorf("%w: %d, and %d for all nodes", underlay.ErrRelayFull, share.count, c.all)
	}
	c.byName[name] = share
	c.all++
	share.count++
	return share, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.all--
		share.count--
		if share.count == 0 {
			delete(c.byName, name)
		}
	}, nil
}

func (c *relaySlots) count() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.all
}

// relayFullDelays are the delays between retries at a full relay. They give the relay time to release closed
// connections.
var relayFullDelays = []time.Duration{100 * time.Millisecond, 300 * time.Millisecond, time.Second}

func (d *Dialer) AddIdle(closeIdle func(via string)) (remove func()) {
	d.idlers.Store(&closeIdle, nil)
	return func() { d.idlers.Delete(&closeIdle) }
}

func (d *Dialer) retryIfFull(ctx context.Context, q Request, via *roster.Record, dial func() (found, error)) (found, error) {
	f, err := dial()
	for _, pause := range relayFullDelays {
		if err != underlay.ErrRelayFull {
			break
		}
		for closeIdle := range d.idlers.Range {
			(*closeIdle.(*func(string)))(via.Name)
		}
		if !await.Sleep(ctx, pause+d.roundTrip(via)) || d.awaitQueue(ctx, q, intermediaryQueue) != nil {
			break
		}
		f, err = dial()
	}
	return f, err
}
