//go:build integration && unix

package main

import (
	"strings"
	"testing"
)

func TestRequestAsJSON(t *testing.T) {
	h := newHost(t)
	h.agent("node1")
	h.listen("node1", "--topic", "echo", "--group", "pool", "--exec", "cat")
	out := h.must("request", "--json", "--wait", "-t", "echo", "@pool", "two\nlines")
	for field, want := range map[string]string{"node": "node1", "group": "@pool", "outcome": "handled", "size": "9", "body": `two\nlines`} {
		wantField(t, out, field, want)
	}
	wantField(t, h.feed("\xff", "request", "-j", "-t", "echo", "node1").out, "body_base64", "/w==")

	h.env = append(h.env, "PARLEY_JSON=1")
	if got := h.must("request", "-t", "echo", "node1", "bare"); got != "bare" {
		t.Errorf("PARLEY_JSON changes the reply to %q", got)
	}
	if r := h.do("request", "nobody", "x"); r.code != 3 || !strings.HasPrefix(r.out, `{"error":{"code":"unknown_node"`) {
		t.Errorf("got %+v, want exit code 3 and a JSON error", r)
	}
}

func TestCommandsShareTheirSpellings(t *testing.T) {
	h := newHost(t)
	h.pair()
	listener := h.listen("node2", "--json")
	subscriber := h.start("", "subscribe", "-a", "node2", "orders.new")
	subscriber.awaitStderr("subscribed")
	h.env = append(h.env, "PARLEY_AGENT=node1", "PARLEY_PUBLISH_TOPIC=ignored")

	wantField(t, h.must("publish", "--reliable", "--json", "-t", "orders.new", "tea"), "handled", `["node2"]`)
	wantField(t, h.must("publish", "--json", "orders.new", "cake"), "topic", "orders.new")
	h.fails(1, []string{"only a BODY"}, "publish", "-t", "a", "b", "c")
	h.fails(1, []string{"usage: parley publish TOPIC"}, "publish")
	wantField(t, h.must("broadcast", "--acked", "--receipt", "x"), "handled", `["node2"]`)
	wantField(t, h.must("send", "--may-repeat", "--json", "node2", "four"), "size", "4")
	h.must("trace", "-H", "colour=green", "node2")
	listener.awaitStdout(`"colour":"green"`)
	wantField(t, h.must("ping", "--probes", "--json", "node2"), "node", "node2")
	wantField(t, h.must("ping", "--from", "node2", "--json", "node1"), "from", "node2")
	h.fails(1, []string{"omit --count"}, "ping", "--probes", "-c1", "node2")
}

func TestNestedCommandsMatchTheirTopLevelForms(t *testing.T) {
	h := newHost(t)
	h.agent("node1")
	for folded, verb := range map[string]string{
		"sp addr node1":             "addr node1",
		"-a node1 sp -j addr node1": "addr -j node1",
		"sp survey --help":          "help survey",
		"help sp expose":            "help expose",
		"sp bridge -h":              "help bridge",
		"help keys generate":        "help keygen",
	} {
		if got, want := h.must(strings.Fields(folded)...), h.must(strings.Fields(verb)...); got != want {
			t.Errorf("%s prints %q, and %s prints %q", folded, got, verb, want)
		}
	}
	if key := h.must("keys", "generate"); len(key) != 45 {
		t.Errorf("got key %q, want 45 bytes", key)
	}
	h.fails(1, []string{"did you mean survey"}, "sp", "survy")
}

func TestBroadcastWaitsForAReceiver(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_PRINT=off")
	wait := []string{"broadcast", "-a", "node1", "--wait", "--timeout", "1h"}
	toAll := h.start("", append(wait, "--acked", "to all")...)
	toGroup := h.start("", append(wait, "--to", "@pool", "to the group")...)
	one := h.agent("node1")
	eventually(t, "a lone node gives up", func() bool {
		return h.do("broadcast", "--wait", "--timeout", "300ms", "to nobody").code == 3
	})
	h.agent("node2", "--join", one.addr)
	listener := h.listen("node2", "--group", "pool", "--count", "2")
	toAll.wantExit(0)
	toGroup.wantExit(0)
	listener.wantExit(0)
	listener.awaitStdout(`"to all"`)
	listener.awaitStdout(`"to the group"`)
}
