package trust

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/charter"
)

// A caller may be unknown only because this node is out of date: it was restored from a backup, was switched off, or
// has lost its trust file. The caller may be a leaf, which this node cannot dial. So a refusal lets the caller send
// the editions that this node lacks. The CA's signature makes them valid, whoever sends them.

// MaxStrangerUpdate limits the update of a caller that is not authenticated, in bytes.
const MaxStrangerUpdate = 16 << 20

// Admit decides whether the caller of a greeting may go on to [Keeper.Serve]. It tells a stranger why it is rejected,
// and takes a newer charter from it. Admit is part of the handshake, and the caller of Admit enforces the handshake's
// limits. reserve takes bytes of the budget for strangers until the handshake ends.
func (k *Keeper) Admit(conn *tls.Conn, reserve func(size int) bool) error {
	caller := conn.ConnectionState().PeerCertificates[0]
	rejection := k.recognize(caller)
	if rejection == nil {
		return nil
	}
	c := channel{conn, reserve}
	var h hello
	if c.receive(&h, smallMessage) != nil {
		return rejection
	}
	a := k.refuse(caller, h, rejection)
	if c.send(a) != nil {
		return rejection
	}
	if a.Knows == nil {
		_, _ = io.CopyN(io.Discard, conn, smallMessage) // the caller hangs up once it has read the reason
		return rejection
	}
	var u update
	if c.receive(&u, MaxStrangerUpdate) != nil {
		return rejection // usually the caller has nothing to add
	}
	k.takeFromStranger(u.Bundle, conn.RemoteAddr().String())
	if rejection = k.recognize(caller); rejection != nil {
		_ = c.send(answer{Refusal: k.explain(caller, rejection)})
		return rejection
	}
	_ = c.send(answer{Knows: new(k.knowledge())})
	return nil // this was no stranger. It hangs up, and greets again
}

// recognize returns why a caller is a stranger, or nil.
//
// It first registers the caller's pass. After a restore the register may lack a use of an invitation, and would
// otherwise let a second machine take the name unnoticed.
func (k *Keeper) recognize(caller *x509.Certificate) error {
	if pass, err := charter.PassOf(caller); err == nil && k.holder.State().IsUnregistered(pass) {
		k.takeIfNews(charter.Bundle{Passes: [][]byte{pass.Bytes()}})
	}
	_, _, err := k.holder.Recognize(k.holder.State(), caller)
	return err
}

// refuse returns the answer to a caller that is no member. If that caller has a charter, the answer asks for it.
func (k *Keeper) refuse(caller *x509.Certificate, h hello, why error) answer {
	a := answer{Refusal: k.explain(caller, why)}
	if len(h.Knows.Charter) == 0 || isRevocation(why) { // no later edition lifts a revocation
		return a
	}
	a.Knows = &knowledge{Charter: k.holder.State().SummaryForStranger(h.Knows.Charter), Lists: h.Knows.Lists}
	a.Update.Bundle = k.holder.Introduction()
	return a
}

// isRevocation reports whether the CA has revoked a caller. The errors of a lost name match identity.ErrRevoked too.
func isRevocation(err error) bool {
	if peer, ok := errors.AsType[*identity.PeerError](err); ok {
		return peer.Err == identity.ErrRevoked
	}
	return false
}

// explain is refusalOf, except that it does not blame a pattern's invitation for the revocation of one name.
func (k *Keeper) explain(caller *x509.Certificate, why error) *Refusal {
	refusal := refusalOf(why)
	if pass, err := charter.PassOf(caller); err == nil && isRevocation(why) {
		refusal.OnlyName = k.holder.State().RevokesOnlyName(pass)
	}
	return refusal
}

func (k *Keeper) takeFromStranger(b charter.Bundle, from string) {
	before := k.holder.State().Digest()
	k.takeIfNews(b)
	if k.holder.State().Digest() != before {
		const text = "this node's charter was out of date; a node that it did not know has sent a newer one"
		k.cfg.Log.Line(text, slog.LevelWarn, text, "from", from)
	}
}

// takeIfNews checks a bundle before it takes any lock, so that a stranger delays nobody and causes no write.
func (k *Keeper) takeIfNews(b charter.Bundle) {
	if _, news, _ := k.holder.State().Merge(b); !news.IsZero() {
		_ = k.take(news, nil) // it is genuine
	}
}
