package cluster

import (
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A node learns that it may lack broadcasts by comparing its consumer's digest with a member's. The digest travels in
// probe acks while the member list is settled, which costs no packet. Otherwise, a member sends it as an offer: after a
// state exchange, when a leaf connects or has fallen behind, and when the consumer asks for it.

func (p *gossipPort) digest() uint64 {
	if c := p.consumer.Load(); c != nil {
		return c.Digest()
	}
	return 0
}

// compare handles the digest in a probe ack from r.
func (p *gossipPort) compare(r *roster.Record, digest uint64) {
	if !r.Observer && !isOutdated(r) {
		p.compareOffer(wire.Offer{From: r.Instance, Digest: digest})
	}
}

func (p *gossipPort) compareOffer(offer wire.Offer) {
	if c := p.consumer.Load(); c != nil && offer.Digest != 0 && !p.settings.Observer {
		c.Compare(offer.From, offer.Digest)
	}
}

// offerFor returns this node's offer to r, or nil if there is nothing to offer or r would not use it.
func (p *gossipPort) offerFor(r *roster.Record) []byte {
	digest := p.digest()
	if r.Leaf && p.consumer.Load() == nil {
		digest = wiring.InexactDigest // makes the leaf find out that this home forwards no broadcasts
	}
	if digest == 0 || r.Observer || isOutdated(r) || p.settings.Observer || p.roster.IsLeaf() {
		return nil
	}
	return wire.Offer{From: p.instance, Digest: digest}.Msg()
}

// offerTo ignores a nil record. No lock is held.
func (p *gossipPort) offerTo(r *roster.Record) {
	if !r.Alive() {
		return
	}
	if offer := p.offerFor(r); offer != nil {
		_ = p.dialer.sendWithFallback(r, offer)
	}
}

func (p *gossipPort) Offer(from, to wiring.GossipPeer) {
	if from.Key == "" {
		p.offerTo(p.roster.Record(to.Key))
	} else if r := p.roster.Record(from.Key); r.Alive() {
		_ = p.dialer.sendWithFallback(r, wire.Offer{From: p.instance, For: to.Instance}.Msg())
	}
}

func (p *gossipPort) OfferToLeaves() {
	p.home.OfferToLeaves()
}

func (p *gossipPort) handleOffer(payload []byte) {
	offer, err := wire.ParseOffer(payload)
	switch {
	case err != nil:
		p.count(&p.stats.Malformed)
	case offer.For != 0:
		p.offerTo(p.roster.Record(p.Peers().ByInstance[offer.For].Key))
	default:
		p.compareOffer(offer)
	}
}
