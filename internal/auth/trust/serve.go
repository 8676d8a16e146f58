package trust

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
)

// finalReasons are errors after which a node should not retry with the same invitation.
var finalReasons = []error{
	charter.ErrUsed, charter.ErrContested, charter.ErrSuperseded, charter.ErrAdmitted,
	charter.ErrWithdrawn, charter.ErrForged, charter.ErrRevoked,
}

func refusalOf(err error) *Refusal {
	if passedOn, ok := err.(*Refusal); ok || err == nil {
		return passedOn
	}
	if p, ok := err.(*identity.PeerError); ok {
		err = p.Err
	}
	for _, final := range finalReasons {
		if errors.Is(err, final) {
			return &Refusal{Reason: final.Error(), Final: true}
		}
	}
	final := errors.Is(err, charter.ErrExpired) || errors.Is(err, identity.ErrRevoked)
	return &Refusal{Reason: err.Error(), Final: final, Busy: errors.Is(err, ErrSeedsBusy)}
}

// Serve answers a greeting that Admit has accepted. reserve charges bytes to the node's memory budget until ctx is
// done.
func (k *Manager) Serve(ctx context.Context, conn *tls.Conn, reserve func(size int) bool) error {
	c := channel{conn, reserve}
	var h hello
	if err := c.receive(&h, smallMessage); err != nil {
		return err
	}
	caller := conn.ConnectionState().PeerCertificates[0]
	a := k.answer(ctx, caller, h)
	if a.Refusal == nil && a.Knows != nil && a.Knows.agrees(h.Knows) {
		_, peer, _ := identity.PeerOf(caller) // cannot fail: Recognize has parsed it
		k.catchUps.noteVisit(peer.Name)
	}
	if err := c.send(a); err != nil || a.Knows == nil {
		return err
	}
	if a.asksForOffer() { // the caller has only an invitation, which may have expired
		k.receiveOffer(conn)
		return nil
	}
	var u update
	if err := c.receive(&u, charter.MaxBundle); err != nil {
		return err // usually the caller has disconnected because it has nothing to add
	}
	refusal := refusalOf(k.mergeUpdate(u))
	return c.send(answer{Refusal: refusal, Knows: new(k.knowledge())})
}

const maxListed = 4

func (k *Manager) answer(ctx context.Context, caller *x509.Certificate, h hello) (a answer) {
	if h.Renew != nil {
		nodeCert, err := k.serveRenewal(ctx, caller, *h.Renew)
		a.Refusal = refusalOf(err)
		if err == nil {
			a.NodeCert = nodeCert.Bytes()
		}
	}

	var leaves *leafReport
	if h.Leaves != nil {
		if _, err := k.member(k.store.State(), caller); err == nil {
			leaves = k.reportLeaves(ctx, *h.Leaves)
		}
	}

	// Read the keys before checking the caller, so that a revoked caller cannot receive the key that its revocation
	// created.
	gossip := k.node.GossipKey()
	known := k.store.State()
	mayBeBehind := !known.Exists() && !k.cfg.Gate.IsOpen()
	role, _, err := k.store.Recognize(known, caller)
	if err != nil {
		return answer{Refusal: refusalOf(err)}
	}
	if role == charter.Applicant && a.NodeCert == nil {
		refusal := k.refuse(caller, h, charter.ErrUnknownIssuer)
		refusal.Refusal = cmp.Or(a.Refusal, refusal.Refusal)
		return refusal
	}
	a.Knows = new(k.knowledge())
	a.Leaves = leaves
	a.Uptime = max(time.Since(k.started), 1)
	a.Update = k.updateFor(known, h.Knows, h.Register)
	if h.Follower && a.Update.changeSize() > maxDuplicate {
		return answer{Withheld: true}
	}
	if !mayBeBehind {
		a.Gossip = gossip
	}
	for _, m := range k.dialable(maxListed) {
		a.Members = append(a.Members, m.Addr)
	}
	return a
}
