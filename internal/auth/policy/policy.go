package policy

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/auth/fileerr"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Peer is the node that a rule is applied to. It has the fields of identity.Peer.
type Peer struct {
	Name   string
	Serial string
	Tags   map[string]string
}

// kinds lists the kinds of message that a policy distinguishes. Pings are always allowed. For the kind "sp", the topics
// are the names of SP services.
var kinds = []string{"push", "send", "request", "stream", "broadcast", "outbox", "sp", offer, enter, "publish", "subscribe", home, "dial", "write"}

// offer is the kind of rule that restricts which nodes may offer a name; see MayOffer.
const offer = "offer"

// enter is the kind of rule that restricts which nodes may be members of a group; see MayEnter.
const enter = "enter"

// home is the kind of rule that restricts which nodes may be homes of leaves; see MayBeHome.
const home = "home"

// A Policy specifies which nodes may send what to this node, and which nodes may provide the names and groups that it
// uses. Rules are unordered. A message is denied unless some rule allows it, or the policy is open (see isOpen).
type Policy struct {
	rules  []rule
	offers []rule
	groups []rule
	homes  []rule

	// These rules are inferred from malformed lines; see mistakes.go.
	guessedOffers []rule
	guessedGroups []rule
	guessedHomes  []rule
	warnings      []fileerr.Warning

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

// Parse parses the text of a policy, and returns the mistakes that do not prevent its use.
func Parse(text []byte) (*Policy, []fileerr.Warning, error) {
	p, warnings, err := fileerr.ParseLines("policy", text, func(b []byte) (*Policy, error) { return parsePolicy(bytes.NewReader(b)) })
	if err != nil {
		return nil, nil, err
	}
	return p, slices.Concat(warnings, p.warnings), nil
}

// parsePolicy parses a policy. Each line is a rule with a node name or certified tag, the kinds of message, and the
// topics. * matches any number of characters, and # starts a comment. For example:
//
//	node:web-*      send,request   orders.* invoices
//	tag:role=admin  *              *
//	node:*          push           metrics
//	node:bank-*     offer          payments
//	node:w-*        enter          workers role=web
//	node:hub-*      home           *
func parsePolicy(r io.Reader) (*Policy, error) {
	p := &Policy{}
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, math.MaxInt) // the callers limit the size of a policy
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
	case kind == "tag" && tagged && valid.TagKey(key) == nil && validPattern(value):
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
	return valid.Service(s) == nil
}

func (p *Policy) AllowsSome(peer *Peer, kind string) bool {
	return p.isOpen() || slices.ContainsFunc(p.rules, func(r rule) bool { return r.isFor(peer, kind) })
}

// isOpen reports whether the policy has only offer, enter and home rules, in which case it allows all messages.
func (p *Policy) isOpen() bool {
	return len(p.rules) == 0 && len(p.offers)+len(p.groups)+len(p.homes) > 0
}

// isEmpty reports whether the policy has no rule at all, and therefore rejects every message.
func (p *Policy) isEmpty() bool { return len(p.rules) == 0 && !p.isOpen() }

func (p *Policy) MayOffer(peer *Peer, name string) bool {
	return mayClaim(peer, name, p.offers, p.guessedOffers)
}

func (p *Policy) MayEnter(peer *Peer, group string) bool {
	return mayClaim(peer, strings.TrimPrefix(group, "@"), p.groups, p.guessedGroups)
}

func (p *Policy) MayBeHome(peer *Peer) bool {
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

func (p *Policy) Allows(peer *Peer, kind, topic string) bool {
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
		return Match(r.nodes, peer.Name)
	}
	value, ok := peer.Tags[r.key]
	return ok && Match(r.value, value)
}

func (r *rule) matchesTopic(topic string) bool {
	return slices.ContainsFunc(r.topics, func(pattern string) bool { return Match(pattern, topic) })
}

// Topics returns the topic patterns of all rules that allow the given kind of message, regardless of sender.
func (p *Policy) Topics(kind string) (topics []string) {
	for _, r := range p.rules {
		if r.kinds == nil || slices.Contains(r.kinds, kind) {
			topics = append(topics, r.topics...)
		}
	}
	return topics
}
