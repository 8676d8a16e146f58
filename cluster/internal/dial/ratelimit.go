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

// queuedDialRate keeps the dials that need a connect request below RequestRate, and leaves some of that to mailbox and gossip.
var queuedDialRate = pace.Rate{Every: 60 * time.Millisecond, Burst: 48}

// awaitHead returns when the caller is first in the named queue, or ctx is done.
func (d *Dialer) awaitHead(ctx context.Context, name string) (done func()) {
	release, err := d.queues.Acquire(ctx, name, 1)
	if err != nil {
		return func() {}
	}
	return func() { release(nil) }
}

// intermediaryQueue is the line of all dials through homes and relays.
const intermediaryQueue = "*"

// queueOf returns the line in which q waits, or "". A leaf limits the connect requests for itself, and a third node those for
// all the nodes behind it.
func (d *Dialer) queueOf(q Request) string {
	switch route := d.known(q.To).route; {
	case q.To.Leaf && d.isCalledBack():
		// The leaf gets a request to call back.
		return q.To.Name
	case route.Kind == underlay.RouteRelayed:
		return intermediaryQueue
	case route.Kind == underlay.RouteDirect || !q.To.Leaf:
		// A direct dial needs no connect request.
		return ""
	}
	return intermediaryQueue
}

// awaitQueue waits where the receiver of a connect request would reject it. A dial that gives up has delayed no other.
func (d *Dialer) awaitQueue(ctx context.Context, q Request, name string) error {
	if name == "" || q.Mailbox || q.Port == Gossip {
		return nil
	}
	defer d.awaitHead(ctx, name+" "+q.To.Name)() // so the nodes in one line take turns
	defer d.awaitHead(ctx, name)()
	for ctx.Err() == nil {
		if d.limiter.Allow("turn "+name, queuedDialRate) {
			return nil
		}
		await.Sleep(ctx, queuedDialRate.Every)
	}
	return wiring.Interrupted(errors.New("waiting for other dials to that node"), await.Cause(ctx))
}

// awaitIntermediaryQueue is for a dial that turns to third nodes, and may not have expected to.
func (d *Dialer) awaitIntermediaryQueue(ctx context.Context, q Request) error {
	if q.queue == intermediaryQueue {
		// Dial has waited there already.
		return nil
	}
	if err := d.awaitQueue(ctx, q, q.queue); err != nil { // a leaf gets a second connect request, after that to call back
		return err
	}
	return d.awaitQueue(ctx, q, intermediaryQueue)
}
