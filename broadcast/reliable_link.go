package broadcast

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// callTimeout limits a reliable broadcast through the gossip port if the caller's context has no deadline. Sends through
// the Messenger use its own timeout.
const callTimeout = 10 * time.Second

// sendWithoutMessenger sends m to the gossip port of node, because that node or this one has no Messenger. A node that
// has no Broadcaster, or is outdated, confirms nothing.
func (b *Broadcaster) sendWithoutMessenger(ctx context.Context, node string, m *encoded) (isHandled bool, err error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, callTimeout)
		defer cancel()
	}
	if b.node.IsOutdated(node) {
		err = b.writeUnacked(ctx, node, m)
	} else {
		_, err = b.port.Call(ctx, node, m.full)
		isHandled = err == nil
	}
	failure, isCall := errors.AsType[*wiring.GossipCallError](err)
	switch {
	case errors.Is(err, wiring.ErrNoConsumer):
		return false, nil
	case isCall && b.mail != nil:
		return false, b.mail.ErrorFor(failure)
	}
	return isHandled, err
}

// acceptWithoutMessenger is like accept, for a call to the gossip port.
func (b *Broadcaster) acceptWithoutMessenger(ctx context.Context, from string, payload []byte) error {
	if b.handler == nil {
		return errNoHandler
	}
	_, err := b.accept(ctx, from, payload)
	if err == nil || b.mail == nil {
		return err
	}
	status, text := b.mail.ReplyFor(ctx, err)
	return &refusal{wirefmt.Status(status), text}
}

func (b *Broadcaster) writeUnacked(ctx context.Context, node string, m *encoded) error {
	if b.node.Recipients(unicast.ServiceRep)[node] {
		cause := fmt.Errorf("its version of Parley takes reliable broadcasts only from a node with a Messenger; upgrade %s", node)
		return &wiring.GossipCallError{Node: node, Outcome: wiring.NotDelivered, Err: cause}
	}
	payload, err := b.sign(m.bare, []byte(node))
	if err != nil {
		return err
	}
	return b.port.Write(ctx, node, payload)
}

// receiveUnacked queues a reliable broadcast from an outdated node, which does not wait for the result because this node
// has no Messenger.
func (b *Broadcaster) receiveUnacked(l *signedEnvelope) {
	err := b.checkReliable(&l.env)
	if b.hasMessenger {
		err = errNotAcked
	}
	if err == nil {
		err = b.verify(l, []byte(b.self))
	}
	if err != nil {
		b.reportInvalid("gossip", l.env.From, err)
		return
	}
	msg := b.message(l.env)
	if b.handler == nil {
		b.dropped(msg, errNoHandler)
		return
	}
	if !b.mayDeliver(l) {
		return
	}
	out, first := b.claim(msg.key())
	if !first {
		return
	}
	j := &job{msg: msg, out: out}
	if err := b.queue.offer(j); err != nil {
		b.refuse(j, err)
	}
}
