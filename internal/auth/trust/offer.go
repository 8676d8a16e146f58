package trust

import (
	"crypto/tls"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/net/fairlimit"
)

// An offer is the update of a caller that is no member. This file has its limits.

const (
	// maxOffer limits one offer, in bytes.
	maxOffer = 16 << 20

	// offerMemory limits all offers together. It is twice the largest, so that one address cannot use it up.
	offerMemory = 2 * maxOffer

	// offerTime limits one offer. It is the time that the transport allows for a handshake.
	offerTime = 5 * time.Second
)

// offerBudget shares offerMemory among source addresses.
type offerBudget struct {
	mu    sync.Mutex
	bytes fairlimit.Limiter
}

func (b *offerBudget) take(from net.Addr, size int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	fits := b.bytes.Fits(fairlimit.Owner(from), size)
	if fits {
		b.bytes.Take(fairlimit.Owner(from), size)
	}
	return fits
}

func (b *offerBudget) release(from net.Addr, size int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.bytes.Release(fairlimit.Owner(from), size)
}

// receiveOffer follows an answer of [Manager.refuse] that asks for an update. It reports whether the caller is a
// member afterwards. The caller then hangs up, and greets again.
func (k *Manager) receiveOffer(conn *tls.Conn) (isMember bool) {
	defer time.AfterFunc(offerTime, func() { _ = conn.NetConn().Close() }).Stop()
	from, reserved := conn.RemoteAddr(), 0
	defer func() { k.offers.release(from, reserved) }()
	c := channel{conn: conn, reserve: func(size int) bool {
		if !k.offers.take(from, size) {
			return false
		}
		reserved += size
		return true
	}}
	var u update
	if c.receive(&u, maxOffer) != nil {
		return false // usually the caller has nothing to add
	}
	if k.mergeOffer(u.Bundle) {
		const text = "this node's charter was out of date; received a newer one from a previously unknown node"
		k.cfg.Log.Line(text, slog.LevelWarn, text, "from", from.String())
	}

	caller := conn.ConnectionState().PeerCertificates[0]
	role, err := k.recognize(caller)
	switch {
	case err != nil:
		_ = c.send(answer{Refusal: k.explain(caller, err)})
	case role != charter.Member:
		_ = c.send(answer{Refusal: refusalOf(charter.ErrUnknownIssuer)})
	default:
		_ = c.send(answer{Knows: new(k.knowledge())})
	}
	return err == nil && role == charter.Member
}

// mergeOffer takes what is genuine and new, and reports whether that includes an edition. It checks the offer before it
// takes any lock, so that a stranger delays nobody and causes no write.
//
// Of the register it takes only first uses of invitations. A revoked issuer can sign renewals without end, and each
// would be spread to all members.
func (k *Manager) mergeOffer(b charter.Bundle) (hasEdition bool) {
	known, updates, _ := k.store.State().Merge(charter.Bundle{Editions: b.Editions, Secrets: b.Secrets})
	firstUses := slices.DeleteFunc(b.NodeCerts, func(raw []byte) bool {
		issued2, err := charter.ParseNodeCert(k.id.Cluster(), raw)
		return err != nil || !known.IsUnregistered(issued2)
	})
	_, registered, _ := known.Merge(charter.Bundle{NodeCerts: firstUses})
	updates.NodeCerts = registered.NodeCerts
	if !updates.IsZero() {
		_ = k.mergeUpdate(update{Bundle: updates}) // it is genuine
	}
	return len(updates.Editions) > 0
}
