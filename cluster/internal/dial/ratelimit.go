package dial

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
)

// queuedDialRate keeps the dials that need a connect request below RequestRate, leaving some capacity for mailboxes
// and gossip.
var queuedDialRate = pace.Rate{Every: 60 * time.Millisecond, Burst: 48}

func (d *Dialer) awaitHead(ctx context.Context, name string) (done func()) {
	release, err := d.queues.Acquire(ctx, name, 1)
	if err != nil {
		return func() {}
	}
	return func() { release(nil) }
}

// intermediaryQueue is the queue shared by all dials through homes and relays.
const intermediaryQueue = "*"

// queueOf returns the rate-limit queue in which q must wait, or "". Each leaf limits the callback requests that it
// receives, so it has its own queue. An intermediary has one limit for all targets, so relayed dials share a queue.
func (d *Dialer) queueOf(q Request) string {
	switch route := d.known(q.To).route; {
	case q.To.Leaf && d.isCalledBack():
		return q.To.Name
	case route.Kind == underlay.RouteRelayed:
		return intermediaryQueue
	case route.Kind == underlay.RouteDirect || !q.To.Leaf:
		// A direct dial needs no connect request.
		return ""
	}
	return intermediaryQueue
}

// awaitQueue waits in the named queue until the receiver's rate limit would accept a connect request. A dial that
// gives up consumes none of the limit.
func (d *Dialer) awaitQueue(ctx context.Context, q Request, name string) error {
	if name == "" || q.Mailbox || q.Port == Gossip {
		return nil
	}
	defer d.awaitHead(ctx, name+" "+q.To.Name)() // keeps the queue fair among targets
	defer d.awaitHead(ctx, name)()
	for ctx.Err() == nil {
		if d.limiter.Allow("turn "+name, queuedDialRate) {
			return nil
		}
		await.Sleep(ctx, queuedDialRate.Every)
	}
	return wiring.Interrupted(errors.New("waiting for other dials to that node"), await.Cause(ctx))
}

func (d *Dialer) awaitIntermediaryQueue(ctx context.Context, q Request) error {
	if q.queue == intermediaryQueue {
		// Dial has already waited in this queue.
		return nil
	}
	// The intermediary sends the leaf a second connect request, so wait in the leaf's queue again.
	if err := d.awaitQueue(ctx, q, q.queue); err != nil {
		return err
	}
	return d.awaitQueue(ctx, q, intermediaryQueue)
}
