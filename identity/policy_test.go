package identity

import (
	"strings"
	"testing"
)

// A node is allowed some topic where any line is for it and for that kind.
func TestAllowsSome(t *testing.T) {
	peer := &Peer{Name: "node1", Tags: map[string]string{"role": "shop"}}
	for text, want := range map[string]bool{
		"":                                     false,
		"node:node1 outbox orders.*":           true,
		"node:node1 send,outbox *.new.* other": true,
		"tag:role=sh* * invoices":              true,
		"node:node2 outbox *\nnode:* send *":   false,
		"tag:role=admin outbox *":              false,
		"node:node2 offer payments":            true, // which is not about messages
	} {
		p, err := parsePolicy(strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		if got := p.allowsSome(peer, "outbox"); got != want {
			t.Errorf("%q: %v", text, got)
		}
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
		id := withFile(t, FilePolicy, c.policy)
		if id.MayBeHome(hub) != c.hub || id.MayBeHome(laptop) != c.laptop || len(id.Warnings()) > 0 != c.warned {
			t.Errorf("%q: hub %v, laptop %v, warnings %q", c.policy, id.MayBeHome(hub), id.MayBeHome(laptop), id.Warnings())
		}
	}
	if !withFile(t, "other", "").MayBeHome(laptop) {
		t.Error("without a policy a node may not be a home")
	}
}

func TestHomeLinesAreNotAboutMessages(t *testing.T) {
	hub := &Peer{Name: "hub"}
	if !withFile(t, FilePolicy, "node:other home *").Allows(hub, "send", "orders") {
		t.Error("a home line alone forbids messages")
	}
	if withFile(t, FilePolicy, "node:hub home *\nnode:other send *").Allows(hub, "send", "orders") {
		t.Error("a home line allows messages")
	}
}

func TestHomeLineNamesNoLeaves(t *testing.T) {
	for _, line := range []string{"node:hub home", "node:hub home laptop-*", "node:hub send,home orders", "node:hub home *node:* * *"} {
		if _, err := parsePolicy(strings.NewReader(line)); err == nil || !strings.Contains(err.Error(), `"node:hub-* home *"`) {
			t.Errorf("%q: %v", line, err)
		}
	}
}
