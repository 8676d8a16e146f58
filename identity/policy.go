package identity

import (
	"bufio"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/policysyntax"
)

// kinds lists the kinds of message that a policy distinguishes. Pings are always allowed. For the kind "sp", the topics
// are the names of SP services.
var kinds = []string{"push", "send", "request", "stream", "broadcast", "outbox", "sp", offer, enter, "publish", "subscribe", home, "dial", "write"}

// offer is the kind of rule that restricts which nodes may offer a name; see MayOffer.
const offer = "offer"

// enter is the kind of rule that restricts which nodes may be members of a group; see MayEnter.
const enter = "enter"

// home is the kind of rule that restricts which nodes may be homes of leaves; see MayBeHome.
const home = "home"

// A policy specifies which nodes may send what to this node, and which nodes may provide the names and groups that it
// uses. Rules are unordered. A message is denied unless some rule allows it, or the policy is open (see isOpen).
type policy struct {
	rules  []rule
	offers []rule
	groups []rule
	homes  []rule

	// These rules are inferred from malformed lines; see policy_mistakes.go.
	guessedOffers []rule
	guessedGroups []rule
	guessedHomes  []rule
	warnings      []Warning

	excesses []excess
}

type rule struct {
	nodes  string // a pattern for node names; "" if the rule matches by tag
	key    string
	value  string // a pattern for the value of the tag key
	kinds  []string
	topics []string // patterns
}

// maxRules limits the offer, enter and home rules of a policy, and all its other rules, separately. A policy with more
// is rejected.
const maxRules = 1024

// parsePolicy parses a policy. Each line is a rule with a node name or certified tag, the kinds of message, and the
// topics. * matches any number of characters, and # starts a comment. For example:
//
//	node:web-*      send,request   orders.* invoices
//	tag:role=admin  *              *
//	node:*          push           metrics
//	node:bank-*     offer          payments
//	node:w-*        enter          workers role=web
//	node:hub-*      home           *
func parsePolicy(r io.Reader) (*policy, error) {
	p := &policy{}
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxFile+1)
	for number := 1; lines.Scan(); number++ {
		text, comment, hasComment := strings.Cut(lines.Text(), "#")
		p.noteExcess(number, restrictionInComment(comment))
		fields := strings.Fields(text)
		if len(fields) == 0 {
			continue
		}
		rule, err := parseRule(fields)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
		p.review(number, rule, hasComment && strings.HasSuffix(text, fields[len(fields)-1]))
		p.reviewExcess(number, rule)
		if slices.Contains(rule.kinds, offer) {
			p.offers = append(p.offers, rule)
			rule.kinds = slices.DeleteFunc(rule.kinds, func(kind string) bool { return kind == offer })
		}
		if slices.Contains(rule.kinds, enter) {
			members := rule
			members.topics = nil
			for _, group := range rule.topics {
				members.topics = append(members.topics, strings.TrimPrefix(group, "@"))
			}
			p.groups = append(p.groups, members)
			rule.kinds = slices.DeleteFunc(rule.kinds, func(kind string) bool { return kind == enter })
		}
		if slices.Contains(rule.kinds, home) {
			p.homes = append(p.homes, rule)
			rule.kinds = slices.DeleteFunc(rule.kinds, func(kind string) bool { return kind == home })
		}
		if rule.kinds == nil || len(rule.kinds) > 0 {
			p.rules = append(p.rules, rule)
		}
		if max(len(p.rules), len(p.offers), len(p.groups), len(p.homes)) > maxRules {
			return nil, fmt.Errorf("the policy has more than %d lines", maxRules)
		}
	}
	return p, lines.Err()
}

func parseRule(fields []string) (rule, error) {
	if len(fields) > 1 && slices.Contains(strings.Split(fields[1], ","), home) && !slices.Equal(fields[2:], []string{"*"}) {
		return rule{}, fmt.Errorf("%.80q must end in a single *, as in \"node:hub-* home *\", because a home serves all leaves", strings.Join(fields, " "))
	}
	if len(fields) < 3 {
		return rule{}, fmt.Errorf("%.80q needs three fields: sender, kinds, topics", strings.Join(fields, " "))
	}
	r := rule{topics: fields[2:]}
	kind, who, _ := strings.Cut(fields[0], ":")
	switch key, value, tagged := strings.Cut(who, "="); {
	case kind == "node" && validPattern(who):
		r.nodes = who
	case kind == "tag" && tagged && codec.ValidTagKey(key) == nil && validPattern(value):
		r.key, r.value = key, value
	case fields[0] == "deny", fields[0] == "allow":
		return rule{}, fmt.Errorf("a rule cannot begin with %q; each rule allows something, and everything else is denied", fields[0])
	case !strings.Contains(fields[0], ":") && validPattern(fields[0]):
		return rule{}, fmt.Errorf("%.80q is neither node:PATTERN nor tag:KEY=PATTERN; did you mean node:%.80s?", fields[0], fields[0])
	default:
		return rule{}, fmt.Errorf("%.80q is neither node:PATTERN nor tag:KEY=PATTERN", fields[0])
	}
	if fields[1] == "*" {
		return r, nil
	}
	if strings.HasSuffix(fields[1], ",") {
		return rule{}, fmt.Errorf("the list of kinds %.80q ends in a comma; remove the space after the comma, or the comma itself", fields[1])
	}
	r.kinds = strings.Split(fields[1], ",")
	for _, k := range r.kinds {
		if !slices.Contains(kinds, k) {
			return rule{}, fmt.Errorf("%.80q is not a message kind; use %s, or * for all kinds", k, strings.Join(kinds, ", "))
		}
	}
	return r, nil
}

func validPattern(s string) bool {
	s = strings.ReplaceAll(s, "*", "x")
	return codec.ValidService(s) == nil
}

// Allows reports whether the policy permits p to send the given kind of message on topic. Without a policy,
// everything is allowed.
//
// The kinds are push, send, request, stream, broadcast, outbox, publish, subscribe, sp, dial and write. For dial, topic
// is the name of a listener. For write, it is the name of a shared state. For sp, it is the name of the service that p
// connects to. The kind subscribe permits p to receive what this node publishes on topic.
func (id *Identity) Allows(p *Peer, kind, topic string) bool {
	return id.allPolicies(func(policy *policy) bool { return policy.allows(p, kind, topic) })
}

func (id *Identity) allPolicies(allows func(*policy) bool) bool {
	for _, policy := range id.current.Load().policies {
		if !allows(policy) {
			return false
		}
	}
	return true
}

// AllowsSome reports whether there is any topic on which p may send the given kind of message.
func (id *Identity) AllowsSome(p *Peer, kind string) bool {
	return id.allPolicies(func(policy *policy) bool { return policy.allowsSome(p, kind) })
}

func (p *policy) allowsSome(peer *Peer, kind string) bool {
	return p.isOpen() || slices.ContainsFunc(p.rules, func(r rule) bool { return r.isFor(peer, kind) })
}

// isOpen reports whether the policy has only offer, enter and home rules, in which case it allows all messages.
func (p *policy) isOpen() bool {
	return len(p.rules) == 0 && len(p.offers)+len(p.groups)+len(p.homes) > 0
}

// isEmpty reports whether the policy has no rule at all, and therefore rejects every message.
func (p *policy) isEmpty() bool { return len(p.rules) == 0 && !p.isOpen() }

// MayOffer reports whether p may offer name as an SP service, a listener or a port. If the policy has offer
// rules for that name, only the nodes that match them may; otherwise any node may. Offer rules prevent a
// compromised node from attracting requests meant for other nodes.
func (id *Identity) MayOffer(p *Peer, name string) bool {
	return id.allPolicies(func(policy *policy) bool { return policy.mayOffer(p, name) })
}

func (p *policy) mayOffer(peer *Peer, name string) bool {
	return mayClaim(peer, name, p.offers, p.guessedOffers)
}

// MayEnter reports whether p may be a member of group, such as "@workers" or "@role=web". If the policy has
// enter rules for that group, only the nodes that match them may; otherwise any node may.
func (id *Identity) MayEnter(p *Peer, group string) bool {
	return id.allPolicies(func(policy *policy) bool { return policy.mayEnter(p, group) })
}

func (p *policy) mayEnter(peer *Peer, group string) bool {
	return mayClaim(peer, strings.TrimPrefix(group, "@"), p.groups, p.guessedGroups)
}

// MayBeHome reports whether p may act as a home for leaves. If the policy has home rules, only the nodes that
// match them may; otherwise any node may.
func (id *Identity) MayBeHome(p *Peer) bool {
	return id.allPolicies(func(policy *policy) bool { return policy.mayBeHome(p) })
}

func (p *policy) mayBeHome(peer *Peer) bool {
	return mayClaim(peer, "", p.homes, p.guessedHomes) // home rules always have the name *, which matches ""
}

// mayClaim consults only the first list that has a rule for name.
func mayClaim(peer *Peer, name string, lists ...[]rule) bool {
	for _, rules := range lists {
		reserved := false
		for i := range rules {
			if r := &rules[i]; r.matchesTopic(name) {
				if r.matchesPeer(peer) {
					return true
				}
				reserved = true
			}
		}
		if reserved {
			return false
		}
	}
	return true
}

func (p *policy) allows(peer *Peer, kind, topic string) bool {
	if p.isOpen() {
		return true
	}
	for i := range p.rules {
		if p.rules[i].allows(peer, kind, topic) {
			return true
		}
	}
	return false
}

func (r *rule) allows(peer *Peer, kind, topic string) bool {
	return r.isFor(peer, kind) && r.matchesTopic(topic)
}

// isRestriction reports whether rules of that kind reserve names, instead of allowing messages.
func isRestriction(kind string) bool { return kind == offer || kind == enter || kind == home }

func (r *rule) isForMessages() bool {
	return r.kinds == nil || slices.ContainsFunc(r.kinds, func(kind string) bool { return !isRestriction(kind) })
}

func (r *rule) isFor(peer *Peer, kind string) bool {
	return (r.kinds == nil || slices.Contains(r.kinds, kind)) && r.matchesPeer(peer)
}

func (r *rule) matchesPeer(peer *Peer) bool {
	if r.nodes != "" {
		return policysyntax.Match(r.nodes, peer.Name)
	}
	value, ok := peer.Tags[r.key]
	return ok && policysyntax.Match(r.value, value)
}

func (r *rule) matchesTopic(topic string) bool {
	return slices.ContainsFunc(r.topics, func(pattern string) bool { return policysyntax.Match(pattern, topic) })
}
