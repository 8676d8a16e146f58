package broadcast

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

const (
	maxSeals  = 2048 // the number of carriers whose last seal a node remembers, at least
	usualSize = 160  // bytes that a small message takes in a batch
)

// An arrival is a best-effort message on its way into the ledger.
type arrival struct {
	signedEnvelope
	payload []byte
	number  uint64    // 0 if the sender is outdated
	born    time.Time // when it was broadcast, by the local clock
	isFed   bool      // it comes from a feed or a home, which will also send the next one
}

func parseGossip(payload []byte, sealed bool) (m arrival, err error) {
	m.payload = payload
	m.signedEnvelope, err = parseSigned(payload, sealed, MaxGossip)
	switch {
	case err != nil:
		return m, err
	case m.env.Kind != codec.KindGossip:
		return m, fmt.Errorf("a %v is not gossip", m.env.Kind)
	case len(payload) > maxBatchedMessage+wirefmt.SealedOverhead:
		return m, &codec.LimitError{What: "signed message", Size: len(payload), Limit: maxBatchedMessage}
	}
	if number := m.env.Headers.Get(numberHeader); number != "" {
		m.number, err = strconv.ParseUint(number, 10, numberBits)
	}
	return m, errors.Join(err, checkBroadcastFields(&m.env))
}

func checkBroadcastFields(env *wirefmt.Envelope) error {
	if env.To != "" || env.ToInstance != 0 || env.Timeout != 0 {
		return errors.New("a broadcast must not have a receiver or a deadline")
	}
	return checkTopic(env.Topic)
}

// receive handles a payload from a datagram, a memberlist stream or a home. It does not block.
func (b *Broadcaster) receive(payload []byte, isGossip bool) {
	if token, ok := parseAck(payload); ok {
		b.outgoing.acks.arrived(token)
		return
	}
	if bytes.HasPrefix(payload, []byte{batchMagic}) {
		b.receiveDatagram(payload)
		return
	}
	l, err := parseSigned(payload, b.identity != nil, max(b.cfg.MaxMessage, MaxGossip))
	if err == nil && l.env.Kind == codec.KindBroadcast {
		b.receiveUnacked(&l)
		return
	}
	in := intake{b: b, now: time.Now(), isFed: true}
	in.take(payload, 0)
	in.finish()
	if isGossip && b.port.Peers().IsCarrier {
		b.carry(&in)
	}
}

func (b *Broadcaster) receiveDatagram(batch []byte) {
	in := intake{b: b, now: time.Now(), isFed: true}
	header, err := in.takeBatch(batch)
	if err != nil || header.token == 0 {
		return
	}
	b.outgoing.noteDatagram()
	if carrier, ok := b.port.Peers().ByInstance[header.carrier]; ok {
		_ = b.port.SendPacket(carrier, encodeAck(header.token)) // if the acknowledgment is lost, the carrier retries
	}
}

// answer handles a call to the gossip port.
func (b *Broadcaster) answer(ctx context.Context, from string, request []byte) ([]byte, error) {
	if !b.begin() {
		return nil, errClosing
	}
	defer b.running.Done()
	switch {
	case bytes.HasPrefix(request, []byte{batchMagic}):
		return b.answerBatch(ctx, from, request)
	case bytes.HasPrefix(request, []byte{fetchMagic}):
		return b.answerFetch(from, request)
	}
	return nil, b.acceptWithoutMessenger(ctx, from, request)
}

func (b *Broadcaster) answerBatch(ctx context.Context, from string, batch []byte) (reply []byte, err error) {
	in := intake{b: b, now: time.Now(), isFed: true, from: from, connected: b.connectedPeer(ctx)}
	header, err := in.takeBatch(batch)
	switch {
	case err != nil:
		return nil, malformed("batch of broadcasts rejected: %v", err)
	case header.token == handoverToken:
		return b.takeOver(ctx, &in)
	}
	return nil, nil
}

// An intake verifies, deduplicates and delivers best-effort messages that have arrived together.
type intake struct {
	b         *Broadcaster
	now       time.Time
	isFed     bool
	from      string         // the node at the other end of the connection, if there is one
	connected *identity.Peer // that node, if it is authenticated

	fresh               []logEntry // the messages that were new to this node
	skipped             int        // those of fresh that were sent before Open
	duplicates, invalid int
}

// takeBatch takes the messages of a batch, and finishes. A rejected message does not fail the batch, because the
// carrier would only resend it.
func (in *intake) takeBatch(batch []byte) (batchHeader, error) {
	b := in.b
	defer in.finish()
	r, err := openBatch(batch)
	if err != nil {
		b.reportInvalid("batch of broadcasts", in.from, err)
		return batchHeader{}, err
	}
	base, _ := b.seals.Get(r.carrier, maxSeals)
	if err := r.useBase(base); err != nil {
		return batchHeader{}, err // the carrier resends the batch with the full certificate
	}
	in.fresh = make([]logEntry, 0, len(batch)/usualSize)
	for r.more() {
		payload, age, err := r.next()
		if err != nil {
			b.reportInvalid("batch of broadcasts", in.from, err)
			return batchHeader{}, err
		}
		in.take(payload, age)
	}
	if in.isFed && len(r.seal) > 0 {
		b.seals.Put(r.carrier, r.seal, maxSeals)
	}
	return r.batchHeader, nil
}

func (in *intake) take(payload []byte, age time.Duration) {
	b := in.b
	m, err := parseGossip(payload, b.identity != nil)
	m.born, m.isFed = in.now.Add(-age), in.isFed
	if in.connected != nil && in.connected.Name == m.env.From {
		m.peer = in.connected
	}
	if err == nil && m.peer == nil && b.ledger.has(&m) { // saves checking the signature
		in.duplicates++
		return
	}
	if err == nil {
		err = b.verifyGossip(&m.signedEnvelope, in.now)
	}
	if err != nil {
		in.invalid++
		b.reportInvalid("gossip", m.env.From, err)
		return
	}
	entry, isNew := b.ledger.add(&m)
	if !isNew {
		in.duplicates++
		return
	}
	in.fresh = append(in.fresh, entry)
	if m.born.Before(b.opened) {
		in.skipped++
		return
	}
	b.deliver(&m.signedEnvelope)
}

func (in *intake) finish() {
	b := in.b
	b.count(&b.stats.GossipReceived, len(in.fresh)-in.skipped)
	b.count(&b.stats.Skipped, in.skipped)
	b.count(&b.stats.GossipDuplicates, in.duplicates)
	payloads := make([][]byte, len(in.fresh))
	for i, e := range in.fresh {
		payloads[i] = e.payload
	}
	b.port.ForwardToLeaves(payloads...)
}

func (b *Broadcaster) deliver(l *signedEnvelope) {
	env := &l.env
	isOwn := env.From == b.self // this node sent the message before it restarted
	if !b.mayDeliver(l) || b.handler == nil || isOwn {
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
