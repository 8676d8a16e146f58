package broadcast

import (
	"context"
	"time"
)

// writeTimeout limits the write to a member without a Messenger if the caller's context has no deadline. Sends
// through the Messenger use its own timeout.
const writeTimeout = 10 * time.Second

// sendWithoutMessenger sends m to the gossip port of node, because that node or this one has no Messenger.
func (b *Broadcaster) sendWithoutMessenger(ctx context.Context, node string, m *encoded) (isHandled bool, err error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, writeTimeout)
		defer cancel()
	}
	payload, err := b.sign(m.bare, []byte(node))
	if err != nil {
		return false, err
	}
	return false, b.gossip.SendReliable(ctx, node, payload)
}

// enqueueUnacked queues a reliable broadcast that arrived through SendReliable because this node has no Messenger.
// Its sender does not wait for the result.
func (b *Broadcaster) enqueueUnacked(l *signedEnvelope) {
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
