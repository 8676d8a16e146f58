package broadcast

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// This file receives best-effort messages. A message arrives by gossip, in a state exchange (besteffort_exchange.go),
// or directly (direct_receive.go). In each case, process deduplicates it and passes it to the handler.

// A message's carrier is the instance ID of the node that sent it directly to this node, or gossiped if it arrived by
// gossip.
const gossiped uint64 = 0

// A route describes how a message arrived. The zero value means gossip.
type route struct {
	carrier   uint64
	isInOrder bool // the carrier sends its messages in order
	isCatchUp bool // the message arrived in a state exchange
}

func parseGossip(payload []byte, sealed bool) (signedEnvelope, error) {
	l, err := parseSigned(payload, sealed, MaxGossip)
	if err != nil {
		return l, err
	}
	return l, checkGossip(&l.env)
}

func checkGossip(env *codec.Envelope) error {
	if env.Kind != codec.KindGossip {
		return fmt.Errorf("a %v is not gossip", env.Kind)
	}
	if len(env.Body) > MaxGossip {
		return &codec.LimitError{What: "body", Size: len(env.Body), Limit: MaxGossip}
	}
	return checkBroadcastFields(env)
}

func checkBroadcastFields(env *codec.Envelope) error {
	if env.To != "" || env.ToInstance != 0 || env.Timeout != 0 {
		return errors.New("a broadcast must not have a receiver or a deadline")
	}
	return checkTopic(env.Topic)
}

// receive handles a payload from the cluster. It does not block.
func (b *Broadcaster) receive(payload []byte) { b.receivePayload(payload, false) }

// receiveDirect is like receive, for a payload that was addressed to this node and so needs no relaying.
func (b *Broadcaster) receiveDirect(payload []byte) { b.receivePayload(payload, true) }

func (b *Broadcaster) receivePayload(payload []byte, isDirect bool) {
	if isDirectFormat(payload) {
		b.receivePacket(payload)
		return
	}
	l, err := parseSigned(payload, b.identity != nil, max(b.cfg.MaxMessage, MaxGossip))
	switch {
	case err != nil:
	case l.env.Kind == codec.KindBroadcast:
		err = b.receiveUnacked(&l)
	case isDirect: // forwarded by a home
		err = b.receiveBestEffort(&l, payload, route{carrier: l.env.ID.Instance(), isInOrder: true})
	default:
		err = b.receiveBestEffort(&l, payload, route{})
	}
	if err != nil {
		b.reportInvalid("gossip", l.env.From, err)
	}
}

func (b *Broadcaster) receiveUnacked(l *signedEnvelope) error {
	if b.hasMessenger {
		return errNotAcked
	}
	if err := b.checkReliable(&l.env); err != nil {
		return err
	}
	if err := b.verify(l, []byte(b.self)); err != nil {
		return err
	}
	b.enqueueUnacked(l)
	return nil
}

func (b *Broadcaster) receiveBestEffort(l *signedEnvelope, payload []byte, by route) error {
	if err := checkGossip(&l.env); err != nil {
		return err
	}
	if by.carrier != gossiped || b.carrierOf(keyOf(&l.env)) == gossiped {
		_, err := b.process(l, payload, 0, by)
		return err
	}
	// The message already arrived directly, but its sender has since fallen back to gossip to reach another member.
	// Relay it anyway, or the gossip would die out.
	if err := b.verify(l); err != nil {
		return err
	}
	b.mu.Lock()
	b.seen.update(keyOf(&l.env), gossiped)
	b.recent.add(time.Now(), payload)
	b.mu.Unlock()
	b.count(&b.stats.GossipDuplicates, 1)
	b.relay(payload, true)
	return nil
}

func (b *Broadcaster) process(l *signedEnvelope, payload []byte, age time.Duration, by route) (isNew bool, err error) {
	if b.isKnown(&l.env) {
		return false, nil
	}
	if err := b.verifyGossip(l); err != nil {
		return false, err
	}
	if !b.markSeen(&l.env, payload, age, by) {
		return false, nil
	}
	switch {
	case by.carrier == gossiped && by.isCatchUp && b.sendsDirectly():
		// A state can hold far more messages than gossip can carry. Gossip a message only if its sender is gone,
		// because a live sender retransmits lost messages itself.
		b.deps.direct.ForwardToLeaves(payload)
		if !b.deps.direct.DirectPeers().ByInstance[l.env.ID.Instance()].IsAlive {
			b.deps.direct.GossipAgain(payload)
		}
	case by.carrier == gossiped:
		b.relay(payload, true)
	case b.deps.direct != nil:
		b.deps.direct.ForwardToLeaves(payload)
	case b.identity != nil:
		// With a custom Gossip, this node can reach any leaves that it hosts only by gossip. Apply the rate limit,
		// because direct broadcasts may far exceed it.
		b.relay(payload, false)
	}
	if b.mayDeliver(l) {
		b.deliver(l)
	}
	return true, nil
}

func (b *Broadcaster) carrierOf(k key) uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	carrier, _ := b.seen.get(k)
	return carrier
}

func (b *Broadcaster) isKnown(env *codec.Envelope) bool {
	if env.ID.Instance() == b.inst {
		return true // this node's own message, relayed back
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	_, seen := b.seen.get(keyOf(env))
	if seen {
		b.count(&b.stats.GossipDuplicates, 1)
	}
	return seen
}

// markSeen records a message as seen. It returns false if a duplicate was recorded concurrently.
func (b *Broadcaster) markSeen(env *codec.Envelope, payload []byte, age time.Duration, by route) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	k := keyOf(env)
	if _, seen := b.seen.get(k); seen {
		b.count(&b.stats.GossipDuplicates, 1)
		return false
	}
	b.seen.put(k, by)
	recent := &b.recentDirect
	if by.carrier == gossiped {
		recent = &b.recent
	}
	recent.add(time.Now().Add(-age), payload)
	b.count(&b.stats.GossipReceived, 1)
	return true
}

// relay gossips a message onward. Receivers must do this because memberlist spreads a message only from its
// originator, to about a dozen nodes. The rate limit applies unless isExempt is set.
func (b *Broadcaster) relay(payload []byte, isExempt bool) {
	if err := b.gossip.Gossip(payload, isExempt); err != nil {
		b.count(&b.stats.RelaysDropped, 1)
		b.log.Warn("cannot relay gossip", slog.Any("err", err))
		return
	}
	b.count(&b.stats.GossipRelayed, 1)
}

func (b *Broadcaster) deliver(l *signedEnvelope) {
	env := &l.env
	if b.handler == nil || env.From == b.self { // this node sent the message before it restarted
		return
	}
	m := Message{ID: env.ID, From: env.From, Topic: env.Topic, Body: append([]byte(nil), env.Body...), Proven: l.peer != nil}
	j := &job{msg: m}
	if err := b.queue.offer(j); err != nil {
		b.refuse(j, err)
	}
}

func (b *Broadcaster) reportInvalid(what, peer string, err error) {
	b.count(&b.stats.Malformed, 1)
	b.log.Warn(what+" rejected", slog.String("peer", peer), slog.Any("err", err))
}
