package pubsub

import (
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast"
)

// Service is the reserved service name that a node advertises while it has subscriptions, and for up to a
// minute afterward. Its endpoint is that of the Messenger.
const Service = "parley-topics" // equals wiring.TopicsService

// offerLinger is the longest time that Service stays advertised after the last subscription, so that short-lived
// subscriptions do not each change the node's metadata.
const offerLinger = time.Minute

// whileOffered advertises Service if necessary and calls add. Service cannot be withdrawn while add runs.
func (x *interest) whileOffered(add func() error) error {
	if x.ctx.Err() != nil || !x.offering.acquire(x.ctx) {
		return ErrClosed
	}
	defer x.offering.release()
	if !x.offered {
		if err := x.advertise(); err != nil {
			return fmt.Errorf("cannot announce the subscriptions of %s to the cluster: %w", x.node.Name(), err)
		}
		x.offered = x.tasks.Start(x.keepOffer)
	}
	return add()
}

func (x *interest) advertise() error {
	mailbox, err := x.node.Lookup(x.node.Name(), unicast.ServiceRep)
	if err != nil {
		return err
	}
	port := mailbox.URL[strings.LastIndexByte(mailbox.URL, ':'):]
	return x.node.Advertise(Service, port)
}

// keepOffer runs while Service is advertised. It withdraws Service on Close, or once the node has had no subscriptions
// between two consecutive checks.
func (x *interest) keepOffer() {
	var seen uint64 // the revision at the previous check
	for over := false; !over; {
		closed := !await.Sleep(x.ctx, offerLinger/2)
		x.offering <- struct{}{}
		x.mu.Lock()
		over = closed || len(x.selectors) == 0 && x.revision == seen
		seen = x.revision
		x.mu.Unlock()
		if over {
			x.withdrawOfferLocked()
		}
		x.offering.release()
	}
}

// withdrawOfferLocked withdraws Service. Future publishers will not discover this node, so the next subscription must
// contact the rendezvous nodes again. The caller holds x.offering.
func (x *interest) withdrawOfferLocked() {
	// This send does not block for long. Every subscription is closed or closing, so any Known call that holds
	// x.introducing is about to return.
	x.introducing <- struct{}{}
	x.introduction = introduction{}
	x.introducing.release()
	x.offered = false
	_ = x.node.Withdraw(Service) // fails only if the node has stopped
}
