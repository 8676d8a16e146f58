package identity

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/pki"
)

// A policy allows what any of its rules allows, and denies everything else. Each entry in allowed and denied has the
// form "NODE KIND TOPIC".
func TestPolicyAllowsAndDenies(t *testing.T) {
	peers := map[string]*Peer{
		"web-1":    {Name: "web-1", Tags: map[string]string{"role": "web", "zone": "eu-west"}},
		"web-12":   {Name: "web-12", Tags: map[string]string{"role": "webmaster"}},
		"my-web-1": {Name: "my-web-1", Tags: map[string]string{"team": "web"}},
		"blank":    {Name: "blank", Tags: map[string]string{"role": ""}},
		"admin":    {Name: "admin"},
	}
	for _, c := range []struct {
		name, policy    string
		allowed, denied []string
	}{
		{
			name: "no rules", policy: "# node:* * *",
			allowed: []string{"admin offer pay", "admin enter @workers"},
			denied:  []string{"admin send a", "admin send "},
		}, {
			name: "a whole name", policy: "node:web-1 * *",
			allowed: []string{"web-1 send a", "web-1 dial a", "web-1 send "},
			denied:  []string{"web-12 send a", "my-web-1 send a"},
		}, {
			name: "the start of a name", policy: "node:web-* * *",
			allowed: []string{"web-1 send a", "web-12 send a"},
			denied:  []string{"my-web-1 send a", "admin send a"},
		}, {
			name: "the end of a name", policy: "node:*-1 * *",
			allowed: []string{"web-1 send a", "my-web-1 send a"},
			denied:  []string{"web-12 send a"},
		}, {
			name: "a tag's value", policy: "tag:role=web * *",
			allowed: []string{"web-1 send a"},
			denied:  []string{"web-12 send a", "my-web-1 send a", "blank send a", "admin send a"},
		}, {
			name: "any value needs the tag", policy: "tag:role=* * *",
			allowed: []string{"web-1 send a", "web-12 send a", "blank send a"},
			denied:  []string{"my-web-1 send a", "admin send a"},
		}, {
			name: "names and tags are distinct", policy: "tag:role=admin * *\nnode:webmaster * *",
			denied: []string{"admin send a", "web-12 send a"},
		}, {
			name: "kinds", policy: "node:* send,request *",
			allowed: []string{"admin send a", "admin request a"},
			denied: []string{"admin push a", "admin stream a", "admin broadcast a", "admin outbox a", "admin sp a",
				"admin publish a", "admin subscribe a", "admin dial a", "admin write a"},
		}, {
			name: "whole topics", policy: "node:* send orders invoices",
			allowed: []string{"admin send orders", "admin send invoices"},
			denied:  []string{"admin send orders.new", "admin send order", "admin send Orders", "admin send *", "admin send "},
		}, {
			name: "the start of a topic", policy: "node:* send orders.*",
			allowed: []string{"admin send orders.new", "admin send orders.eu.new", "admin send orders."},
			denied:  []string{"admin send orders", "admin send ordersXnew", "admin send old.orders.new"},
		}, {
			name: "the end of a topic", policy: "node:* send *.read",
			allowed: []string{"admin send x.read", "admin send x.read.read"},
			denied:  []string{"admin send x.read.delete", "admin send x.unread", "admin send read"},
		}, {
			name: "parts in their order", policy: "node:* send a*b*c*d",
			allowed: []string{"admin send abcd", "admin send a.c.b.c.d", "admin send a.b.c.b.d"},
			denied:  []string{"admin send acbd", "admin send abd", "admin send abcde"},
		}, {
			name: "parts do not overlap", policy: "node:* send ab*ba *.eu*.eu",
			allowed: []string{"admin send abba", "admin send x.eu.eu"},
			denied:  []string{"admin send aba", "admin send x.eu"},
		}, {
			name: "lines add up but do not mix", policy: "node:web-1 send orders\nnode:admin push invoices",
			allowed: []string{"web-1 send orders", "admin push invoices"},
			denied:  []string{"web-1 push orders", "web-1 send invoices", "admin send orders", "web-1 push invoices"},
		}, {
			name: "a comment allows nothing", policy: "node:* send orders # invoices",
			allowed: []string{"admin send orders"},
			denied:  []string{"admin send invoices", "admin send #"},
		}, {
			name: "offers", policy: "node:web-1 offer pay*\ntag:role=webmaster offer payments",
			allowed: []string{"web-1 offer payments", "web-12 offer payments", "admin offer other", "admin enter @payments", "admin send a"},
			denied:  []string{"admin offer payments", "web-12 offer payroll"},
		}, {
			name: "groups", policy: "tag:zone=* enter @workers role=web",
			allowed: []string{"web-1 enter @workers", "web-1 enter @role=web", "admin enter @others", "admin offer workers", "admin send a"},
			denied:  []string{"admin enter @workers", "web-12 enter @role=web"},
		}, {
			name: "offer and enter rules allow no messages", policy: "node:web-1 offer pay\nnode:web-12 enter pay\nnode:admin send pay",
			allowed: []string{"admin send pay"},
			denied:  []string{"web-1 send pay", "web-12 send pay", "admin offer pay", "admin enter @pay"},
		}, {
			name: "offer, enter and send in one rule", policy: "node:web-1 offer,enter,send pay",
			allowed: []string{"web-1 offer pay", "web-1 enter @pay", "web-1 send pay"},
			denied:  []string{"web-1 push pay", "admin offer pay", "admin enter @pay", "admin send pay"},
		}, {
			name: "the kind * excludes offer and enter", policy: "node:admin * *\nnode:web-1 offer,enter pay",
			allowed: []string{"web-1 offer pay", "web-1 offer other", "web-1 enter @other"},
			denied:  []string{"admin offer pay", "admin enter @pay"},
		}, {
			name: "an inferred rule does not override a correct one", policy: "node:web-1 offer pay\nnode:admin offer pay,tax",
			allowed: []string{"web-1 offer pay", "admin offer tax"},
			denied:  []string{"admin offer pay", "web-1 offer tax"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			id := withFile(t, pki.FilePolicy, c.policy)
			permits := func(attempt string) bool {
				words := strings.Split(attempt, " ")
				peer, kind, topic := peers[words[0]], words[1], words[2]
				switch kind {
				case "offer":
					return id.MayOffer(peer, topic)
				case "enter":
					return id.MayEnter(peer, topic)
				}
				return id.Allows(peer, kind, topic)
			}
			for _, attempt := range c.allowed {
				if !permits(attempt) {
					t.Errorf("%q denies %q", c.policy, attempt)
				}
			}
			for _, attempt := range c.denied {
				if permits(attempt) {
					t.Errorf("%q allows %q", c.policy, attempt)
				}
			}
		})
	}
}

func TestMayBeHome(t *testing.T) {
	hub, laptop := &Peer{Name: "hub-1", Tags: map[string]string{"role": "server"}}, &Peer{Name: "laptop"}
	for _, c := range []struct {
		policy              string
		hub, laptop, warned bool
	}{
		{policy: "# nothing is allowed", hub: true, laptop: true},
		{policy: "node:hub-* * *", hub: true, laptop: true},
		{policy: "node:hub-* send home office", hub: true, laptop: true},
		{policy: "node:hub-* home *", hub: true},
		{policy: "tag:role=server home *\nnode:* * *", hub: true},
		{policy: "node:hub-* push,home *", hub: true},
		{policy: "node:hub-* home *\nnode:laptop home *", hub: true, laptop: true},
		{policy: "node:nobody home *"},
		{policy: "node:hub-* send home *", hub: true, warned: true},
		{policy: "node:* send *node:hub-* home *", hub: true, warned: true},
		{policy: "node:hub-* home *\nnode:laptop send home *", hub: true, warned: true},
	} {
		id := withFile(t, pki.FilePolicy, c.policy)
		if id.MayBeHome(hub) != c.hub || id.MayBeHome(laptop) != c.laptop || len(id.Warnings()) > 0 != c.warned {
			t.Errorf("%q: hub %v, laptop %v, warnings %q", c.policy, id.MayBeHome(hub), id.MayBeHome(laptop), id.Warnings())
		}
	}
	if !withFile(t, "other", "").MayBeHome(laptop) {
		t.Error("MayBeHome returned false without a policy, want true")
	}
}

func TestHomeRulesDoNotAffectMessages(t *testing.T) {
	hub := &Peer{Name: "hub"}
	if !withFile(t, pki.FilePolicy, "node:other home *").Allows(hub, "send", "orders") {
		t.Error("a policy with only a home rule denies messages")
	}
	if withFile(t, pki.FilePolicy, "node:hub home *\nnode:other send *").Allows(hub, "send", "orders") {
		t.Error("a home rule grants permission to send")
	}
}
