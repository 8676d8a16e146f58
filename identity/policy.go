package identity

import "github.com/parley-mesh/parley/internal/auth/policy"

// Allows reports whether the policy permits p to send the given kind of message on topic. Without a policy,
// everything is allowed.
//
// The kinds are push, send, request, stream, broadcast, outbox, publish, subscribe, sp, dial and write. For dial, topic
// is the name of a listener. For write, it is the name of a shared state. For sp, it is the name of the service that p
// connects to. The kind subscribe permits p to receive what this node publishes on topic.
func (id *Identity) Allows(p *Peer, kind, topic string) bool {
	return id.allPolicies(func(rules *policy.Policy) bool { return rules.Allows((*policy.Peer)(p), kind, topic) })
}

func (id *Identity) allPolicies(allows func(*policy.Policy) bool) bool {
	for _, rules := range id.current.Load().policies {
		if !allows(rules) {
			return false
		}
	}
	return true
}

// AllowsSome reports whether there is any topic on which p may send the given kind of message.
func (id *Identity) AllowsSome(p *Peer, kind string) bool {
	return id.allPolicies(func(rules *policy.Policy) bool { return rules.AllowsSome((*policy.Peer)(p), kind) })
}

// MayOffer reports whether p may offer name as an SP service, a listener or a port. If the policy has offer
// rules for that name, only the nodes that match them may; otherwise any node may. Offer rules prevent a
// compromised node from attracting requests meant for other nodes.
func (id *Identity) MayOffer(p *Peer, name string) bool {
	return id.allPolicies(func(rules *policy.Policy) bool { return rules.MayOffer((*policy.Peer)(p), name) })
}

// MayEnter reports whether p may be a member of group, such as "@workers" or "@role=web". If the policy has
// enter rules for that group, only the nodes that match them may; otherwise any node may.
func (id *Identity) MayEnter(p *Peer, group string) bool {
	return id.allPolicies(func(rules *policy.Policy) bool { return rules.MayEnter((*policy.Peer)(p), group) })
}

// MayBeHome reports whether p may act as a home for leaves. If the policy has home rules, only the nodes that
// match them may; otherwise any node may.
func (id *Identity) MayBeHome(p *Peer) bool {
	return id.allPolicies(func(rules *policy.Policy) bool { return rules.MayBeHome((*policy.Peer)(p)) })
}
