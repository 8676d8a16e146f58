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

// An offer is an update from a caller that is not known to be a member. These constants limit the resources that
// offers can use.

const (
	// maxOffer limits one offer, in bytes.
	maxOffer = 16 << 20

	// offerMemory limits all offers together. It is twice maxOffer, so that one address cannot exhaust it.
	offerMemory = 2 * maxOffer

	// offerTime limits the duration of one offer. It equals the transport's handshake timeout.
	offerTime = 5 * time.Second
)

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

// receiveOffer reads and merges the update that [Manager.refuse] requested from a rejected peer. It reports whether the
// peer is now recognized as a member. The peer then disconnects and greets again.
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

// mergeOffer merges the valid, new parts of b, and reports whether they include an edition. It verifies the offer
// before locking the Store, so that an invalid offer can neither block other work nor cause a write.
//
// Of the certificates in b, it accepts only first uses of invitations. A revoked issuer could otherwise sign unlimited
// renewals, and each would be broadcast to all members.
func (k *Manager) mergeOffer(b charter.Bundle) (hasEdition bool) {
	known, updates, _ := k.store.State().Merge(charter.Bundle{Editions: b.Editions, Secrets: b.Secrets})
	firstUses := slices.DeleteFunc(b.NodeCerts, func(raw []byte) bool {
		nodeCert, err := charter.ParseNodeCert(k.id.Cluster(), raw)
		return err != nil || !known.IsUnregistered(nodeCert)
	})
	_, registered, _ := known.Merge(charter.Bundle{NodeCerts: firstUses})
	updates.NodeCerts = registered.NodeCerts
	if !updates.IsZero() {
		_ = k.mergeUpdate(update{Bundle: updates}) // already verified above
	}
	return len(updates.Editions) > 0
}
