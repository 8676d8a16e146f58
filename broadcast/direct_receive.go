package broadcast

import (
	"context"
	"encoding/binary"
	"time"

	"github.com/parley-mesh/parley/identity"
)

func (b *Broadcaster) receivePacket(payload []byte) {
	if token, ok := parseAck(payload); ok {
		b.outgoing.acks.arrived(token)
		return
	}
	header, err := b.receiveBatch(payload, "", nil)
	if err != nil || header.token == 0 || b.deps.direct == nil {
		return
	}
	b.outgoing.noteDatagram()
	if carrier, ok := b.deps.direct.DirectPeers().ByInstance[header.carrier]; ok {
		_ = b.deps.direct.SendPacket(carrier, encodeAck(header.token)) // if the acknowledgment is lost, the carrier retries
	}
}

func (b *Broadcaster) acceptBatch(ctx context.Context, from string, batch []byte) ([]byte, error) {
	if !b.begin() {
		return nil, errClosing
	}
	defer b.running.Done()
	if _, err := b.receiveBatch(batch, from, b.connectedPeer(ctx)); err != nil {
		return nil, malformed("batch of broadcasts rejected: %v", err)
	}
	return binary.BigEndian.AppendUint32(nil, uint32(b.deps.maxBatch)), nil
}

// receiveBatch delivers the messages of a batch. connected is the authenticated sender of the batch, or nil. A
// rejected message does not fail the batch, because the carrier would only resend it.
func (b *Broadcaster) receiveBatch(batch []byte, from string, connected *identity.Peer) (batchHeader, error) {
	r, err := openBatch(batch)
	if err != nil {
		b.reportInvalid("batch of broadcasts", from, err)
		return batchHeader{}, err
	}
	if err := r.useBase(b.carriers.lastSeal(r.carrier)); err != nil {
		return batchHeader{}, err // the carrier resends the batch with the full certificate
	}
	var held []heldMessage
	for position := r.first; r.more(); position++ {
		payload, age, err := r.next()
		if err != nil {
			b.reportInvalid("batch of broadcasts", from, err)
			return batchHeader{}, err
		}
		l, err := parseGossip(payload, b.identity != nil)
		if connected != nil && connected.Name == l.env.From {
			l.peer = connected
		}
		switch {
		case err != nil:
		case l.env.ID.Instance() != r.carrier && b.mayBeForgotten(&l.env):
			// Ignore this adopted message as a duplicate: its original sender sends in order, and later messages have
			// already arrived.
		case b.predatesOpen(age):
			b.skip(&l)
		default:
			if err = b.processFromCarrier(&l, payload, age, r.carrier); err == nil {
				held = append(held, heldMessage{recentMessage{time.Now().Add(-age), payload}, keyOf(&l.env), position})
			}
		}
		if err != nil {
			b.reportInvalid("gossip", l.env.From, err)
		}
	}
	b.hold(r.batchHeader, r.seal, held)
	return r.batchHeader, nil
}

func (b *Broadcaster) processFromCarrier(l *signedEnvelope, payload []byte, age time.Duration, carrier uint64) error {
	isNew, err := b.process(l, payload, age, route{carrier: carrier, isInOrder: true})
	if !isNew && err == nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		if previous, _ := b.seen.get(keyOf(&l.env)); previous != gossiped {
			b.seen.update(keyOf(&l.env), carrier)
		}
	}
	return err
}
