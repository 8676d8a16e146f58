package unicast

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/once"
)

// With certificates a relay is trusted only to read. The sender signs the whole envelope, and the
// receiver signs its answer together with the message. Two more lies are prevented:
//
//   - A relay could deny having forwarded a message. So it must first bring the receiver's signed
//     answer to a ping, and its later rejections never count as NotDelivered.
//   - A relay could replay a message that the receiver has forgotten. So each message carries a
//     freshness token from the receiver's last answer. The receiver accepts a token for two minutes,
//     unless it has forgotten that sender since. A sender renews an ageing token by a ping;
//     the rejection of an expired one also brings a new one.

// What is signed, see package identity.
const (
	relayedMessage = "relayed message"
	relayedAnswer  = "relayed answer"
)

// relayPing is how long a relay may take to show that it reaches a node.
const relayPing = 4 * time.Second

var errNotSigned = errors.New("relayed messages must be signed if, and only if, nodes have certificates")

// freshness is the token of one instance of a node.
type freshness struct {
	instance uint64
	token    uint64
	came     time.Time
}

const tokenSize = 8

// token returns the token of the node that env is for. Without one it asks for it, by way of
// the relay called name. Where names are claims there is none.
func (r *relay) token(ctx context.Context, name string, env *codec.Envelope) (uint64, *Error, retryClass) {
	m := r.m
	if m.cfg.identity == nil || env.Kind == codec.KindPing {
		return 0, nil, final
	}
	if w, ok := r.known(name, env); ok {
		return w, nil, final
	}
	ctx, cancel := context.WithTimeout(ctx, relayPing)
	defer cancel()
	ping := codec.Envelope{Kind: codec.KindPing, ID: m.nextID(), From: m.name, To: env.To, ToInstance: env.ToInstance, Timeout: relayPing}
	reply, failure, _ := r.pass(ctx, &callOptions{}, name, &ping, 0)
	if failure != nil {
		return 0, notDelivered(failure.URL, failure.Err), noLink // env is still here
	}
	if _, refusal := outcome(&ping, &reply); refusal != nil {
		if errors.Is(refusal, ErrIdentity) {
			return 0, refusal, final
		}
		return 0, refusal, rejected
	}
	w, _ := r.known(name, env)
	return w, nil, final
}

// known returns the token that there is for env, if the receiver still takes it.
func (r *relay) known(name string, env *codec.Envelope) (uint64, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w, ok := r.tokens.Get(relayWay{name, env.To}, maxTokens)
	return w.token, ok && w.instance == env.ToInstance && time.Since(w.came) < once.TokenAge/4*3
}

func (r *relay) setToken(name, to string, t freshness) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tokens.Put(relayWay{name, to}, t, maxTokens)
}

// wrap makes the frame that a relay gets, and returns what is signed in it; nil where names are claims.
func (r *relay) wrap(env *codec.Envelope, token uint64) (frame []byte, own *signature, err error) {
	id := r.m.cfg.identity
	if id == nil {
		frame, err = env.Append(append(make([]byte, 0, 1+env.Size()), byte(codec.HopToRelay)))
		return frame, nil, err
	}
	signed, err := env.Append(binary.BigEndian.AppendUint64(make([]byte, 0, tokenSize+env.Size()), token))
	if err != nil {
		return nil, nil, err
	}
	seal, err := id.Seal(relayedMessage, signed)
	if err != nil {
		return nil, nil, err
	}
	size := 1 + codec.SealedOverhead + len(seal) + len(signed)
	if limit := r.m.cfg.maxReserved(); size > limit {
		return nil, nil, &codec.LimitError{What: "relayed message", Size: size, Limit: limit}
	}
	return codec.AppendSealed(append(make([]byte, 0, size), byte(codec.HopSignedToRelay)), seal, signed), &signature{seal: seal, signed: signed}, nil
}

// unwrap parses the answer to a frame of wrap. A signed one is verified, and its token kept. Any
// other comes from the relay called name, which must not answer in the receiver's place.
func (r *relay) unwrap(name string, env *codec.Envelope, own *signature, body []byte) (result codec.RelayResult, rest []byte, signed bool, err error) {
	result, rest, err = codec.ParseRelayAnswer(body)
	if signed = own != nil && result == codec.RelaySigned; signed {
		var s signature
		if body, err = s.parse(rest); err == nil {
			_, err = r.verify(env.To, s.seal, relayedAnswer, own.seal, own.signed, s.signed)
		}
		if err != nil {
			return 0, nil, false, err
		}
		r.setToken(name, env.To, freshness{env.ToInstance, s.token, time.Now()})
		result, rest, err = codec.ParseRelayAnswer(body)
	}
	if result == codec.RelaySigned || result == codec.RelayAnswered && own != nil && !signed {
		err = errNotSigned
	}
	return result, rest, signed, err
}

// verify checks that author has sealed parts.
func (r *relay) verify(author string, seal []byte, what string, parts ...[]byte) (*identity.Peer, error) {
	p, err := r.m.cfg.identity.Open(seal, what, parts...)
	if err == nil && p.Name != author {
		err = fmt.Errorf("%s has signed a %s of %s", p.Name, what, author)
	}
	return p, err
}

// signature is what is in front of a message or answer that is signed.
type signature struct {
	seal   []byte
	signed []byte // the token, and what follows
	token  uint64
}

// parse returns what follows.
func (s *signature) parse(b []byte) ([]byte, error) {
	var err error
	if s.seal, s.signed, err = codec.ParseSealed(b); err != nil {
		return nil, err
	}
	if len(s.signed) < tokenSize {
		return nil, &codec.FormatError{What: "relayed message", Err: codec.ErrTruncated}
	}
	s.token = binary.BigEndian.Uint64(s.signed)
	return s.signed[tokenSize:], nil
}

// deliverSigned is deliver for a message with a signature, and signs the answer.
func (r *relay) deliverSigned(ctx context.Context, env, inner *codec.Envelope, in *sp.Inbound, s *signature) []byte {
	m := r.m
	id := m.cfg.identity
	var answer []byte
	p, err := r.verify(inner.From, s.seal, relayedMessage, s.signed)
	switch {
	case err != nil:
		m.counters.relayRefused.Add(1)
		m.countArrival(inner)
		answer = r.answer(&codec.Reply{ID: inner.ID, Status: m.countResult(inner, codec.StatusUnproven), Text: err.Error()})
	case inner.ToInstance == 0:
		answer = relayAnswer(codec.RelayNotDelivered, "the message names no instance of this node")
	case inner.Kind != codec.KindPing && !m.seen.IsFreshToken(inner.From, s.token):
		answer = relayAnswer(codec.RelayNotDelivered, "the freshness token has expired")
	case inner.Topic == streamTopic && !m.seen.FirstFrame(inner.From, inner.ID):
		answer = relayAnswer(codec.RelayUnknown, "the message is a duplicate")
	default:
		answer = r.deliver(ctx, env, inner, in, p.String())
	}
	signed := append(binary.BigEndian.AppendUint64(make([]byte, 0, tokenSize+len(answer)), m.seen.Token()), answer...)
	seal, err := id.Seal(relayedAnswer, s.seal, s.signed, signed)
	if err != nil {
		return relayAnswer(codec.RelayUnknown, err.Error())
	}
	return codec.AppendSealed([]byte{byte(codec.RelaySigned)}, seal, signed)
}
