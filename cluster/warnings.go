package cluster

import (
	"slices"

	"github.com/parley-mesh/parley/identity"
)

// keyAlone is the warning for a node that offers services beyond loopback with a gossip key and no identity.
var keyAlone = identity.Warning{
	Problem: "a gossip key protects only the member list, so messages are neither authenticated nor encrypted",
	Detail:  "any host that reaches this node can send under any name; " + adviceIdentity,
}

const adviceIdentity = "give the node an identity (parley.Config.Identity, cluster.Config.Security or --identity)"

// Warnings returns the protections of this node that do not work as they were probably meant: those of
// [identity.Identity.Warnings], and a [Config.Key] on a node that offers services to other hosts.
// The node logs each when it arises.
func (n *Node) Warnings() []identity.Warning {
	switch {
	case n.identity != nil:
		return slices.Concat(n.identity.Warnings(), n.revocations.warnings(), n.Keys().warnings())
	case n.publisher.hasOfferedOpenly():
		return []identity.Warning{keyAlone}
	}
	return nil
}

// Revocations returns [identity.Identity.Revocations]. The digest is empty without an identity.
//
// Deprecated:
// It is for Parley's own packages. Use [identity.Identity.Revocations].
func (n *Node) Revocations() (entries int, digest string) {
	if n.identity == nil {
		return 0, ""
	}
	return n.identity.Revocations()
}

// warnOfKeyAlone is called for each offer, and warns once. A node that offers nothing has only gossip to protect.
func (p *publisher) warnOfKeyAlone() {
	n := p.node
	if n.identity != nil || n.Keys() == nil || n.transport.Bound.Addr().IsLoopback() {
		return
	}
	if p.offeredOpenly.CompareAndSwap(false, true) {
		n.logQueue.To.Warn(keyAlone.String(), "bind", n.transport.Bound.String()) // written before Advertise returns
	}
}

// hasOfferedOpenly reports whether warnOfKeyAlone has warned.
func (p *publisher) hasOfferedOpenly() bool { return p.offeredOpenly.Load() }
