package unicast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/recent"
)

// relayTopic is where messages go that are to be passed on, and that were.
const relayTopic = "$relay"

const (
	maxTokens   = 4096
	relaySlots  = 64               // messages being forwarded at once
	relayLinger = 10 * time.Second // a node is dialed for this long after a message to it was forwarded
)

// relay is the exchange of protocol level 1, in which a third node forwards single calls. It serves
// senders of such releases, and uses relays of them. Newer nodes splice connections: see package peer.
//
// The envelope travels unchanged, so the receiver recognizes a copy that takes another path. The relay
// answers with the receiver's reply, or says that the message was not delivered or that it cannot tell.
type relay struct {
	m *Messenger

	mu      sync.Mutex
	tokens  recent.Map[relayWay, freshness] // see relay_signed.go
	passing []cargo
}

// cargo is a message that is being forwarded.
type cargo struct {
	from string
	size int // with its envelope
}

// relayWay is a relay on the path to one receiver.
type relayWay struct{ relay, to string }

// connectOrRelay returns an open link to the node of env. Otherwise it returns the result of
// forwarding env through an older relay, or why there is no path.
func (m *Messenger) connectOrRelay(c *call, env *codec.Envelope) (*peer.Link, []byte, *Error, retryClass) {
	waiting, stop := c.waiting()
	defer stop()
	patience := peer.UntilOpen
	if m.relay.wants(env) {
		patience = peer.FirstDial
	} else if env.Kind == codec.KindPing {
		patience = peer.NextDial
	}
	l, direct := m.connect(waiting, peer.Calls, env.To, patience)
	mayRelay := func() bool { return direct != nil && direct.URL != "" && peer.MayRelay(direct) }
	for patience == peer.FirstDial && mayRelay() && waiting.Err() == nil {
		c.step("connect", direct.URL, direct)
		m.pool.KeepDialing(env.To, 2*peer.RelayPause) // through the pauses
		reply, failure, f := m.relay.send(c, env, direct)
		if failure == nil || f != noLink || env.Kind == codec.KindPing {
			return nil, reply, failure, f
		}
		ctx, cancel := context.WithTimeout(waiting, peer.RelayPause)
		l, direct = m.connect(ctx, peer.Calls, env.To, peer.UntilOpen)
		cancel()
		if !mayRelay() {
			break
		}
		if waiting.Err() != nil {
			return nil, nil, failure, noLink
		}
		direct.Err = cmp.Or(m.pool.DialError(env.To), direct.Err)
	}
	return l, nil, direct, classOf(direct, env.To)
}

// wants reports whether a message that cannot be sent to its node may go through another.
func (r *relay) wants(env *codec.Envelope) bool {
	return r.m.cfg.Relay == RelayOn && env.Topic != relayTopic && env.Topic != peer.CancelTopic &&
		1+env.Size() <= r.m.cfg.maxReserved()
}

// send tries once to have env passed on by another node; direct is why it cannot be
// sent there. The envelope has its final id: one that comes to the receiver twice is
// handled once.
func (r *relay) send(c *call, env *codec.Envelope, direct *Error) ([]byte, *Error, retryClass) {
	m := r.m
	ep, err := m.dir.Lookup(env.To, ServiceRep)
	if err != nil {
		return nil, notDelivered("", err), absent
	}
	chosen := m.pool.OldRelays(env.To)
	if len(chosen) == 0 {
		return nil, direct, noLink
	}
	if err := m.address(c, env, m.shared.callNumbers(env.To), ep.Instance, time.Now()); err != nil {
		return nil, notDelivered(ep.URL, err), final
	}
	env = m.withoutHeaders(env)
	failure := direct
	for _, name := range chosen {
		if c.ctx.Err() != nil {
			break
		}
		reply, why, f := r.through(c, name, env)
		c.step("relay", name, why)
		if f != noLink {
			return reply, why, f
		}
		failure = notDelivered(ep.URL, fmt.Errorf("%w; via %s: %s", direct.Err, name, reason(why.Err)))
	}
	return nil, failure, noLink
}

// through sends env by way of the relay called name. noLink says that it was
// not passed on.
func (r *relay) through(c *call, name string, env *codec.Envelope) ([]byte, *Error, retryClass) {
	m := r.m
	ctx, stop := c.ctx, func() {}
	if env.Kind != codec.KindPing { // which is not tried again
		ctx, stop = r.untilOpen(c.ctx, env.To)
	}
	token, failure, f := r.token(ctx, name, env)
	var reply codec.Reply
	if failure == nil {
		reply, failure, f = r.pass(ctx, &c.options, name, env, token)
	}
	stop()
	if failure != nil && context.Cause(ctx) == errOpenAgain {
		c.retry.wait = 0 // at once
		failure.Err = fmt.Errorf("via %s: %w", name, errOpenAgain)
		if failure.Outcome == NotDelivered {
			return nil, failure, notSent
		}
		return nil, failure, lost
	}
	if failure != nil {
		return nil, failure, f
	}
	m.pool.KeepDialing(env.To, relayLinger)
	m.counters.relayed.Add(1)
	c.via = name
	return m.readReply(c, env, &reply, "via "+name)
}

// pass is one attempt to have env passed on, with the token of its receiver where names are
// proven, and returns the receiver's reply. It remembers whether that helped.
func (r *relay) pass(ctx context.Context, o *callOptions, name string, env *codec.Envelope, token uint64) (codec.Reply, *Error, retryClass) {
	m := r.m
	unknown := func(err error, f retryClass) (codec.Reply, *Error, retryClass) {
		return codec.Reply{}, &Error{Outcome: Unknown, Err: fmt.Errorf("via %s: %w", name, err)}, f
	}
	frame, own, err := r.wrap(env, token)
	if err != nil {
		return codec.Reply{}, notDelivered("", err), noLink
	}
	// A relay that has seen a message can lie about it. Only the receiver's signed answer counts.
	doubt := own != nil && env.Kind != codec.KindPing
	body, failure, f, refused := r.ask(ctx, o, name, frame)
	if failure != nil {
		if ctx.Err() == nil && !errors.Is(failure, ErrBusy) && !errors.Is(failure, ErrExpired) {
			m.pool.NoteRelay(name, "", false)
		}
		r.setToken(name, env.To, freshness{})
		if refused && doubt {
			return unknown(errors.New(reason(failure.Err)), lost) // its reasons are not the receiver's
		}
		if failure.Outcome == NotDelivered {
			return codec.Reply{}, failure, noLink
		}
		if f != lost && ctx.Err() == nil {
			f = lost // the relay may have forwarded it before it failed
		}
		return unknown(failure.Err, f)
	}
	result, rest, signed, err := r.unwrap(name, env, own, body)
	if err != nil {
		m.pool.NoteRelay(name, "", false)
		return unknown(fmt.Errorf("invalid answer: %v", err), lost)
	}
	switch {
	case result == codec.RelayNotDelivered && signed:
		// The token is old, and there is a new one now. The relay may have brought the
		// message before, when it was not.
		return unknown(errors.New(string(rest)), lost)
	case result == codec.RelayNotDelivered && !doubt:
		m.pool.NoteRelay(name, env.To, false)
		return codec.Reply{}, notDelivered("", errors.New(string(rest))), noLink
	case result != codec.RelayAnswered:
		m.pool.NoteRelay(name, env.To, false)
		return unknown(errors.New(string(rest)), lost)
	}
	reply, err := codec.ParseReply(rest, m.cfg.MaxMessage)
	if err == nil && reply.ID != env.ID {
		err = peer.ErrWrongReply
	}
	if err != nil {
		return unknown(err, final)
	}
	m.pool.NoteRelay(name, env.To, true)
	return reply, nil, final
}

// errOpenAgain ends the wait for a relay.
var errOpenAgain = errors.New("the node itself can be reached again")

// untilOpen returns a context that ends when there is a connection to node itself, with
// errOpenAgain as its cause. The relay may have passed the message on over a connection
// that a cut has made silent: it could come to the node seconds after the cut has healed,
// or not at all. So it is sent there as well, with the same id, and the node waits for its
// handler if that is at it already. stop must follow, and ends the dialing.
func (r *relay) untilOpen(ctx context.Context, node string) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var dialing sync.WaitGroup
	dialing.Go(func() {
		if l, failure := r.m.connect(ctx, peer.Calls, node, peer.UntilOpen); failure == nil {
			l.Release()
			cancel(errOpenAgain)
		}
	})
	return ctx, func() { cancel(nil); dialing.Wait() }
}

// ask sends a frame to a node and returns what it answers. One attempt is all. Of the
// options it heeds the time to live. refused says that the failure is that node's own answer.
func (r *relay) ask(ctx context.Context, o *callOptions, name string, frame []byte) (_ []byte, _ *Error, _ retryClass, refused bool) {
	m := r.m
	c := m.begin(ctx)
	defer m.end(c)
	c.options, c.used = callOptions{hasTTL: o.hasTTL, expires: o.expires}, true
	waiting, stop := c.waiting()
	l, failure := m.connect(waiting, peer.Calls, name, peer.NextDial)
	stop()
	if failure != nil {
		return nil, failure, noLink, false
	}
	defer l.Release()
	outer := codec.Envelope{Kind: codec.KindRequest, From: m.name, To: name, Topic: relayTopic, Body: frame}
	body, failure, f := m.exchangeOn(c, l, &outer)
	refused = failure != nil && c.answered
	if failure != nil && failure.Outcome == Unknown && errors.Is(ctx.Err(), context.Canceled) && context.Cause(ctx) != errOpenAgain {
		m.pool.Cancel(name, outer.ID)
	}
	return body, failure, f, refused
}
