package trust

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/net/middlebox"
)

// ErrLegacyPeer means that a node knows no greetings.
var ErrLegacyPeer = errors.New("it runs an older release; upgrade it")

// DialError means that no connection was made.
type DialError struct{ Err error }

func (e *DialError) Error() string { return e.Err.Error() }
func (e *DialError) Unwrap() error { return e.Err }

// greetingClient is the caller's side of a greeting.
type greetingClient struct {
	channel
	peer  *x509.Certificate // the other side has proven its key. Nothing else is checked
	ctx   context.Context   // ends with the greeting
	close func()
}

type dialer func(context.Context, Contact) (net.Conn, error)

// open connects and shakes hands. The greeting ends with ctx, or after maxGreeting.
func open(ctx context.Context, dial dialer, to Contact, own *tls.Config) (*greetingClient, error) {
	opening, cancel := context.WithTimeout(ctx, pieceTime)
	defer cancel()
	raw, err := dial(opening, to)
	if err != nil {
		return nil, &DialError{err}
	}
	own.MinVersion = tls.VersionTLS13
	own.NextProtos = []string{Protocol, legacyProtocol}
	own.InsecureSkipVerify = true // the answer brings what the check needs
	own.VerifyConnection = nil
	conn, err := middlebox.Handshake(opening, raw, own, true)
	if err != nil {
		_ = raw.Close()
		return nil, err
	}
	ctx, cancelGreeting := context.WithTimeoutCause(ctx, maxGreeting, errSlow)
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	end := func() {
		stop()
		cancelGreeting()
		_ = raw.Close()
	}
	return &greetingClient{channel: channel{conn: conn}, peer: conn.ConnectionState().PeerCertificates[0], ctx: ctx, close: end}, nil
}

func (c *greetingClient) ask(message any) (a answer, err error) {
	if !IsGreeting(c.conn) {
		return a, ErrLegacyPeer
	}
	if err = c.send(message); err == nil {
		err = c.receive(&a, charter.MaxBundle)
	}
	if err != nil {
		return a, cmp.Or(context.Cause(c.ctx), err)
	}
	return a, nil
}

// sendLegacyPing sends a request of another protocol, and waits for the start of its answer.
func (c *greetingClient) sendLegacyPing(request []byte, timeout time.Duration) {
	_ = c.conn.SetDeadline(time.Now().Add(timeout))
	if _, err := c.conn.Write(request); err == nil {
		_, _ = c.conn.Read(make([]byte, 1))
	}
}

// outcome is what a greeting has brought.
type outcome struct {
	answer
	peer *x509.Certificate // nil unless the node has answered, if only as an earlier release
	name string            // of peer, if that is a member

	updated     bool // the peer has taken an update
	deltaFailed bool // in either direction

	leaderDone <-chan struct{} // not nil if the peer has withheld a change; see lead.go
}

// progress is how far a greeting has come. It tells a far node from a silent one.
type progress struct {
	trip      time.Duration     // that the dial has taken
	dialed    bool              // it has succeeded
	connected *x509.Certificate // the peer's, after the handshake
}

func (p progress) isInHandshake() bool { return p.dialed && p.connected == nil }

// handshakeTime returns how long the dial and the handshake may take together.
func (p progress) handshakeTime(timeout time.Duration) time.Duration {
	const trips = 5 // two are needed
	return max(timeout, trips*p.trip)
}

// greet swaps what this node and another lack.
func (k *Manager) greet(ctx context.Context, to Contact, h hello, note func(progress)) (outcome, error) {
	o, err := k.greetOnce(ctx, to, h, note)
	h.isRepeated = true
	if o.leaderDone != nil {
		k.awaitLeader(ctx, o.leaderDone)
		o, err = k.greetOnce(ctx, to, h, note)
	}
	if o.deltaFailed {
		h.avoidsDeltas = true
		o, err = k.greetOnce(ctx, to, h, note)
	}
	if o.updated && o.Refusal != nil {
		// The other node may have refused only because it lacked the update.
		return k.greetOnce(ctx, to, h, note)
	}
	return o, err
}

func (k *Manager) greetOnce(ctx context.Context, to Contact, h hello, note func(progress)) (o outcome, err error) {
	dial := func(ctx context.Context, to Contact) (net.Conn, error) {
		start := time.Now()
		conn, err := k.node.Dial(ctx, to)
		note(progress{trip: time.Since(start), dialed: err == nil})
		return conn, err
	}
	c, err := open(ctx, dial, to, k.id.TLS())
	if err != nil {
		return o, cmp.Or(context.Cause(ctx), err)
	}
	defer c.close()
	k.limitAnswers(c)
	note(progress{connected: c.peer})
	leaderDone, release := k.lead.take()
	defer release()
	if leaderDone != nil && !h.isRepeated && h.Renew == nil {
		// A catch-up does not wait long for an unknown peer, so that peer's answer must be complete.
		_, unknown := k.member(k.store.State(), c.peer)
		h.Follower = unknown == nil
	}
	h.Knows = k.knowledge()
	h.Knows.Deltas = !h.avoidsDeltas
	// In a mass enrollment the registers of two issuers always differ, and each forwarded request would fetch most of one.
	isForwarded := h.Renew != nil && h.Renew.For != nil
	h.Register = h.Register || k.isIssuer() && !isForwarded
	o.answer, err = c.ask(h)
	if err == nil && o.Withheld && h.Follower {
		return outcome{leaderDone: leaderDone}, nil
	}
	if err == ErrLegacyPeer {
		c.sendLegacyPing(k.cfg.Ping, k.cfg.Timeout)
	}
	if err == nil || err == ErrLegacyPeer {
		o.peer = c.peer
	}
	if err != nil {
		return o, err
	}
	rejected := k.mergeUpdate(o.Update)
	release()
	o.deltaFailed = rejected == charter.ErrDelta
	o.Update = update{}
	if o.Knows == nil {
		return o, cmp.Or(o.Refusal, &Refusal{Reason: "nothing"})
	}

	known := k.store.State() // the secrets come from the state that has checked the peer
	o.name, err = k.member(known, c.peer)
	switch {
	case err != nil && o.Refusal != nil:
		return o, o.Refusal // neither knows the other, and this node's charter is not for strangers
	case err != nil:
		return o, err
	}
	if rejected == nil {
		k.ring.accept(o.Gossip.Secret)
	}
	if err := k.bringUpToDate(c, known, h, &o); err != nil {
		return o, err
	}
	if o.Refusal != nil {
		return o, o.Refusal
	}
	return o, nil
}

// bringUpToDate sends a member what it lacks. Entries of the register can wait, unless the member has refused this
// node: it may not know the issuer of this node's certificate.
func (k *Manager) bringUpToDate(c *greetingClient, known *charter.State, h hello, o *outcome) error {
	theirs := *o.Knows
	theirs.Deltas = theirs.Deltas && !h.avoidsDeltas
	u := k.updateFor(known, theirs, false)
	u.Published = h.publishes
	isUrgent := len(u.Editions)+len(u.Secrets)+len(u.Lists) > 0 || u.Delta != nil || (o.Refusal != nil || h.offersRegister) && len(u.NodeCerts) > 0
	if !isUrgent {
		return nil
	}
	receipt, err := c.ask(u)
	o.updated = err == nil && receipt.Refusal == nil
	o.deltaFailed = o.deltaFailed || u.Delta != nil && receipt.Refusal != nil
	o.Knows = cmp.Or(receipt.Knows, o.Knows)
	if o.Refusal != nil && receipt.Refusal != nil && receipt.Refusal.Final {
		o.Refusal = receipt.Refusal // the update has given it a better reason
	}
	o.Refusal = cmp.Or(o.Refusal, receipt.Refusal)
	return err
}

// member returns the name of a member that is not revoked. Its pass may have expired.
func (k *Manager) member(known *charter.State, cert *x509.Certificate) (string, error) {
	role, _, err := k.store.Recognize(known, cert)
	if err != nil {
		return "", err
	}
	_, peer, _ := identity.PeerOf(cert) // it was recognized
	if role != charter.Member {
		return "", &identity.PeerError{Name: peer.Name, Err: charter.ErrUnknownIssuer}
	}
	return peer.Name, nil
}

func (k *Manager) knowledge() knowledge {
	known := k.store.State()
	own := knowledge{Charter: known.Summary(), Lists: hashOf(k.id.Published()), LacksKey: known.LacksGossipKey(), Deltas: true}
	for _, digest := range known.Predecessors(maxFormer) {
		own.Former = append(own.Former, charter.ID(digest[:]))
	}
	return own
}

// updateFor returns what a member lacks.
func (k *Manager) updateFor(known *charter.State, theirs knowledge, wholeRegister bool) (u update) {
	if wholeRegister {
		u.Bundle = known.MissingFrom(theirs.Charter)
	} else {
		u.Bundle = known.Essentials(theirs.Charter)
	}
	if digest := known.Digest(); slices.Contains(theirs.Former, charter.ID(digest[:])) {
		u.Editions = nil // the member has replaced them
	}
	if len(u.Editions) == 0 && !theirs.LacksKey {
		u.Secrets = nil
	}
	if len(u.Editions) > 0 && theirs.Deltas {
		u.Delta = known.DeltaFrom(theirs.Charter.Digest())
		if u.Delta != nil {
			u.Editions = nil
		}
	}
	if lists := k.id.Published(); !bytes.Equal(hashOf(lists), theirs.Lists) {
		u.Lists = lists
	}
	return u
}

// ErrNoAnswer means that a node has not completed the handshake in time.
var ErrNoAnswer = errors.New("it does not respond")

// greetWithTimeout is greet for a node that may be dead or frozen.
func (k *Manager) greetWithTimeout(ctx context.Context, to Contact, h hello, timeout time.Duration) (outcome, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(k.ctx, func() { cancel(context.Cause(k.ctx)) })()
	silence := time.AfterFunc(timeout, func() { cancel(ErrNoAnswer) })
	defer silence.Stop()
	return k.greet(ctx, to, h, func(p progress) {
		if silence.Stop() && p.connected == nil {
			silence.Reset(p.handshakeTime(timeout) - p.trip)
		}
	})
}

// largeAnswer is the size beyond which an answer needs its sender's turn.
const largeAnswer = 256 << 10

// reserveLargeAnswer bounds the memory for answers: the node reads one large answer per member at a time, and one for
// all unrecognized nodes together, whose name is "". The reservation lasts until ctx is done.
func (k *Manager) reserveLargeAnswer(ctx context.Context, name string) bool {
	release, err := k.largeAnswers.Acquire(ctx, name, 1)
	if err != nil {
		return false
	}
	context.AfterFunc(ctx, func() { release(nil) })
	return true
}

// limitAnswers makes a call wait for its peer's turn before it reads a large answer.
func (k *Manager) limitAnswers(c *greetingClient) {
	reserveOnce := sync.OnceValue(func() bool {
		name, _ := k.member(k.store.State(), c.peer)
		return k.reserveLargeAnswer(c.ctx, name)
	})
	c.reserve = func(size int) bool { return size <= largeAnswer || reserveOnce() }
}
