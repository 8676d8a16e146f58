package pubsub

import (
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/unicast"
)

// Service is what a node offers in the cluster while it has subscriptions, and up to a minute longer.
// Its endpoint is that of the mailbox. The name is reserved.
const Service = "parley-topics"

// offerLinger keeps short-lived subscriptions from changing the node's metadata each time.
const offerLinger = time.Minute

// offerAndAdd adds s, after offering Service if need be.
func (x *subscriber) offerAndAdd(s *Subscription) error {
	if x.ctx.Err() != nil || !x.offering.acquire(x.ctx) {
		return ErrClosed
	}
	defer x.offering.release()
	if !x.offered {
		mailbox, err := x.node.Lookup(x.node.Name(), unicast.ServiceRep)
		if err == nil {
			err = x.node.Advertise(Service, mailbox.URL[strings.LastIndexByte(mailbox.URL, ':'):])
		}
		if err != nil {
			x.mu.Lock()
			defer x.mu.Unlock()
			if x.ended {
				return ErrClosed
			}
			return fmt.Errorf("cannot tell the cluster that %s subscribes: %w", x.node.Name(), err)
		}
		x.offered = x.spawn(x.keepOffer)
	}
	return x.add(s)
}

// keepOffer withdraws Service at Close, or once the interest has been empty from one look to the next.
func (x *subscriber) keepOffer() {
	for seen, over := uint64(0), false; !over; {
		closed := !wait(x.ctx, nil, offerLinger/2)
		x.offering <- struct{}{}
		x.mu.Lock()
		seen, over = x.revision, closed || len(x.entries) == 0 && x.revision == seen
		x.mu.Unlock()
		if over {
			x.introducing <- struct{}{} // Known ends with its subscription
			x.offered, x.introduction = false, introduction{}
			x.introducing.release()
			_ = x.node.Withdraw(Service) // fails only if the node has stopped
		}
		x.offering.release()
	}
}
