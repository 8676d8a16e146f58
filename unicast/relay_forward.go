package unicast

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// handle takes a message to relayTopic, and returns what became of the one in it.
func (r *relay) handle(ctx context.Context, env *codec.Envelope, in *sp.Inbound) ([]byte, error) {
	m := r.m
	frame := taken(in, env.Body)
	hop, b, err := codec.ParseRelay(frame)
	var s signature
	if err == nil && hop.Signed() {
		b, err = s.parse(b)
	}
	var inner codec.Envelope
	if err == nil {
		err = m.read(&inner, &sp.Inbound{Body: b})
	}
	switch {
	case err != nil:
	case hop.Signed() != (m.cfg.identity != nil):
		err = errNotSigned
	case inner.Topic == relayTopic:
		err = errors.New("the message would be relayed twice")
	case hop.First() && inner.To == m.name:
		err = errors.New("it is for the relay itself")
	case inner.Kind != codec.KindSend && inner.Kind != codec.KindRequest && inner.Kind != codec.KindPing && !isJob(&inner):
		err = fmt.Errorf("a %v cannot be relayed", inner.Kind)
	case !hop.First() && hop.Signed():
		return r.deliverSigned(ctx, env, &inner, in, &s), nil
	case !hop.First():
		return r.deliver(ctx, env, &inner, in, ""), nil
	case m.cfg.Relay == RelayOff:
		return nil, noListener(relayTopic)
	case inner.From != env.From:
		err = fmt.Errorf("it says that it comes from %s", inner.From)
	default:
		return r.passOn(ctx, &inner, frame)
	}
	m.counters.relayRefused.Add(1)
	return relayAnswer(codec.RelayNotDelivered, err.Error()), nil
}

// load takes a slot for forwarding a message. One sender may have half of them. The second half is for
// senders that have less than a quarter.
func (r *relay) load(next cargo) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	var size, own, ownSize int
	for _, c := range r.passing {
		if size += c.size; c.from == next.from {
			own, ownSize = own+1, ownSize+c.size
		}
	}
	full := func(messages, size, part int) bool {
		return messages >= relaySlots/part || messages > 0 && size+next.size > r.m.cfg.QueueBytes/part
	}
	if all := len(r.passing); full(all, size, 1) || full(all, size, 2) && full(own, ownSize, 4) {
		return fmt.Errorf("%w: %d messages (%d bytes) are being relayed, %d of them for %s", ErrBusy, all, size, own, next.from)
	}
	r.passing = append(r.passing, next)
	return nil
}

// unload ends what load began.
func (r *relay) unload(c cargo) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.Index(r.passing, c)
	r.passing = slices.Delete(r.passing, i, i+1)
}

// passOn sends frame on to the receiver of the envelope in it.
func (r *relay) passOn(ctx context.Context, inner *codec.Envelope, frame []byte) ([]byte, error) {
	m := r.m
	if err := r.load(cargo{inner.From, len(frame)}); err != nil {
		m.counters.relayRefused.Add(1)
		return nil, err
	}
	defer r.unload(cargo{inner.From, len(frame)})
	ep, err := m.dir.Lookup(inner.To, ServiceRep)
	if err == nil && inner.ToInstance != 0 && ep.Instance != inner.ToInstance {
		err = peer.ErrReplaced
	}
	if err != nil {
		m.counters.relayRefused.Add(1)
		return relayAnswer(codec.RelayNotDelivered, err.Error()), nil
	}
	frame[0]++ // the second hop
	answer, failure, _, _ := r.ask(ctx, &callOptions{}, inner.To, frame)
	switch {
	case failure == nil:
		m.counters.relayPassedOn.Add(1)
		return answer, nil
	case failure.Outcome == NotDelivered:
		m.counters.relayRefused.Add(1)
		return relayAnswer(codec.RelayNotDelivered, failure.Err.Error()), nil
	}
	m.counters.relayPassedOn.Add(1)
	return relayAnswer(codec.RelayUnknown, failure.Err.Error()), nil
}

// passedOn is where a message came from that another node passed on.
type passedOn struct {
	net.Addr
	via string
}

// deliver handles a message that env.From has forwarded. peer is its authenticated signer, or "".
func (r *relay) deliver(ctx context.Context, env, inner *codec.Envelope, in *sp.Inbound, peer string) []byte {
	from := &sp.Inbound{Body: inner.Body, Remote: passedOn{via: env.From}, Peer: peer}
	if in != nil {
		from.Remote = passedOn{in.Remote, env.From}
	}
	r.m.counters.relayArrived.Add(1)
	s, text := r.m.prove(inner, from)
	var body []byte
	if s == codec.StatusOK {
		s, text, body = r.m.receive(ctx, inner, from)
	}
	if s == noReply {
		return relayAnswer(codec.RelayUnknown, "the message is a duplicate")
	}
	return r.answer(&codec.Reply{ID: inner.ID, Status: s, Text: text, Body: body})
}

// answer is what the receiver says of a message that was passed on.
func (r *relay) answer(reply *codec.Reply) []byte {
	text := reply.Text
	b, err := reply.Append([]byte{byte(codec.RelayAnswered)})
	if err == nil && len(b) > r.m.cfg.maxReserved() { // by the text, where messages are small
		reply.Text = text[:min(len(text), r.m.cfg.maxReserved()/2)]
		b, err = reply.Append(b[:1])
	}
	if err != nil {
		return relayAnswer(codec.RelayUnknown, err.Error())
	}
	return b
}

// maxRelayText is the most of a reason that travels, in bytes.
const maxRelayText = 512

func relayAnswer(result codec.RelayResult, text string) []byte {
	return append([]byte{byte(result)}, text[:min(len(text), maxRelayText)]...)
}
