//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func (h *host) subscriber(agent string, args ...string) *process {
	h.t.Helper()
	p := h.start("", append([]string{"subscribe", "--agent", agent}, args...)...)
	p.awaitStderr("subscribed at " + agent)
	return p
}

// wantSubscriptions runs "parley subscriptions" at node1 and compares its lines, ignoring column widths.
func (h *host) wantSubscriptions(want string, args ...string) {
	h.t.Helper()
	var lines []string
	for line := range strings.Lines(h.must(append([]string{"subscriptions", "--agent", "node1", "--timeout", "1m"}, args...)...)) {
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	if got := strings.Join(lines, "\n"); got != want {
		h.t.Errorf("subscriptions %q prints\n%s\nwant\n%s", args, got, want)
	}
}

// awaitHint repeats a command at node1 until it prints hint, because the agent searches for a hint for only a second.
// Each run must exit with code.
func (h *host) awaitHint(code int, hint, command string) {
	h.t.Helper()
	eventually(h.t, command+" says "+hint, func() bool {
		r := h.do(append(strings.Fields(command), "--agent", "node1", "--timeout", "1m")...)
		if r.code != code {
			h.t.Fatalf("%s: got exit code %d, want %d; standard error: %s", command, r.code, code, r.err)
		}
		return strings.Contains(r.err, hint)
	})
}

func (h *host) wantNoHint(words, command string) {
	h.t.Helper()
	if r := h.do(append(strings.Fields(command), "--agent", "node1", "--timeout", "1m")...); strings.Contains(r.err, words) {
		h.t.Errorf("%s printed %s, want no %q", command, r.err, words)
	}
}

// twoLines returns the flags that send the lines of a small file.
func (h *host) twoLines() string {
	h.t.Helper()
	if err := os.WriteFile(filepath.Join(h.dir, "lines"), []byte("a\nb\n"), 0o600); err != nil {
		h.t.Fatal(err)
	}
	return "--lines --file lines"
}

func (h *host) awaitGroup(group string) {
	h.t.Helper()
	eventually(h.t, "node1 knows "+group, func() bool { return h.do("groups", "--agent", "node1", group).code == 0 })
}

const subscriptionsHead = "PATTERN NODE SUBSCRIPTION GROUP\n"

func TestSubscriptionsAreListed(t *testing.T) {
	h := newHost(t)
	one, two := h.pair()
	h.awaitHint(0, `no node has a subscription; create one with "parley subscribe PATTERN"`, "subscriptions")
	h.subscriber("node2", "orders.*", "--group", "billing").awaitStderr("to orders.* in the subscription group billing")
	h.subscriber("node1", "orders.new", "alerts\u202e")

	h.wantSubscriptions(subscriptionsHead + `alerts\u202e node1 -` + "\norders.* node2 billing\norders.new node1 -")
	h.wantSubscriptions(subscriptionsHead+"orders.* node2 billing", "orders.old")
	const record = `{"pattern":"orders.*","node":"node2","group":"billing"}`
	h.wantSubscriptions(record, "orders.old", "--json")
	if got := h.must("subscriptions", "--join", one.addr, "--timeout", "1m", "--json", "orders.old"); got != record+"\n" {
		t.Errorf("with --join: got %s, want %s", got, record)
	}
	h.subscriber("node2", "bills", "--group", "audit", "--exec", "cat")
	h.shows(`subscriber +for bills in the subscription group audit`, "info", "--agent", "node1", "node2")
	h.shows(`subscriber +\S*cat\S* for bills in the subscription group audit`, "info", "--agent", "node2")
	h.awaitHint(0, `no subscription matches "stock"`, "subscriptions stock")
	h.fails(1, []string{"wildcards"}, "subscriptions", "--agent", "node1", "orders.*")

	two.suspend()
	defer two.signal(syscall.SIGCONT)
	eventually(t, "the silent node is named", func() bool {
		return strings.Contains(h.do("subscriptions", "--agent", "node1", "--timeout", "1s", "--json").out, `{"node":"node2","error":"`)
	})
}

func TestSendingToSubscribersIsExplained(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--print", "auto", "--data-dir", filepath.Join(h.dir, "data"))
	h.agent("node2", "--join", one.addr, "--print", "auto")
	h.subscriber("node2", "orders.*", "--group", "billing")

	const publishIt = `node2 subscribes to orders.*, but subscribers receive only published messages: use "parley publish orders.new"`
	for _, command := range []string{"send node2", "request node2", "push node2", "broadcast --reliable", "send node1"} {
		h.awaitHint(7, publishIt, command+" --topic orders.new x")
	}
	h.awaitHint(7, publishIt, "send node2 --topic orders.new "+h.twoLines())
	h.awaitHint(0, publishIt, "send node2 --topic orders.new --outbox x")
	h.awaitHint(0, publishIt, "send node2 --topic orders.new --outbox "+h.twoLines())
	h.awaitHint(0, `to receive a send. To remove this message, run "parley outbox rm node2/`, "send node2 --topic orders.new --outbox x")
	h.awaitHint(0, `remove one with "parley outbox rm ID"`, "send node2 --topic orders.new --outbox "+h.twoLines())
	h.wantNoHint("publish", "send node2 --topic stock x")
	if r := h.do("send", "--agent", "node1", "--json", "--topic", "orders.new", "node2", "x"); !strings.Contains(r.out, `"code":"no_listener","exit":7`) {
		t.Errorf("with --json: got %+v, want no_listener", r)
	}

	const noGroup = `billing is a subscription group, which receives only messages published`
	h.awaitHint(3, noGroup+` on orders.*: use "parley publish TOPIC"`, "send @billing x")
	h.awaitHint(3, noGroup+` on orders.*: use "parley publish orders.new"`, "request @billing --topic orders.new x")
	h.awaitHint(3, noGroup, "broadcast --to @billing x")
	h.awaitHint(3, noGroup, "request @billing "+h.twoLines())
	h.awaitHint(0, noGroup, "send @billing --outbox x")
	h.awaitHint(3, noGroup, "groups @billing")
	h.awaitHint(0, noGroup, "groups")
	h.wantNoHint("subscription", "send @audit x")

	// With a listener for the topic, the sender did not mean the subscriber.
	h.listen("node2", "--topic", "orders.*")
	h.wantNoHint("publish", "request node2 --topic orders.new x")
}

func TestPublishingToListenersIsExplained(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--print", "auto")
	h.agent("node2", "--join", one.addr, "--print", "auto")
	h.listen("node2", "--topic", "shout", "--group", "workers", "--exec", "cat")

	const sendIt = `node2 listens to shout, but listeners receive only messages sent to their node: use "parley send --topic shout node2"`
	h.awaitHint(7, sendIt, "publish --require shout x")
	h.awaitHint(0, sendIt, "publish shout x")
	h.awaitHint(7, sendIt, "publish --acked shout x")
	h.awaitHint(0, sendIt, "publish shout "+h.twoLines())
	h.awaitHint(7, sendIt, "publish --require shout "+h.twoLines())
	h.awaitHint(0, sendIt, "subscriptions shout")
	h.wantNoHint("listens", "publish whisper x")
	h.wantNoHint("listens", "publish default x")

	h.awaitGroup("@workers")
	h.awaitHint(7, "the members of @workers listen to the topic shout: use --topic shout", "send @workers x")
	h.listen("node2", "--topic", "jobs.*", "--group", "workers")
	h.listen("node2", "--topic", "not.of.the.group")
	h.awaitHint(7, "the members of @workers listen to jobs.*, shout: choose a --topic", "request @workers x")
}

func TestSubscriptionsAndHintsUnderPolicies(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2", "laptop")
	for node, policy := range map[string]string{
		"node1": "node:node2 subscribe orders.*\nnode:laptop subscribe *\n",
		"node2": "node:node1 publish orders.new stock\nnode:node1 send default open orders.* stock\n",
	} {
		if err := os.WriteFile(filepath.Join(h.dir, node, "policy"), []byte(policy), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	one := h.secured("node1", "--print", "auto")
	h.secured("node2", "--join", one.addr, "--print", "auto")
	h.secured("laptop", "--join", one.addr, "--print", "auto", "--leaf")
	h.awaitStatus("node1", "laptop", "alive")
	h.subscriber("node2", "orders.*", "stock")
	h.subscriber("laptop", "news")
	h.listen("node2", "--topic", "open", "--topic", "secret", "--group", "workers", "--exec", "cat")

	h.wantSubscriptions(subscriptionsHead + "news laptop -\norders.* node2 -\nstock node2 -")
	h.wantSubscriptions(subscriptionsHead+"news laptop -", "news")
	h.wantSubscriptions(subscriptionsHead+"orders.* node2 -", "orders.new")
	h.wantSubscriptions(subscriptionsHead+"orders.* node2 - gets nothing: its policy does not let this node publish the topic", "orders.old")
	h.wantSubscriptions(subscriptionsHead+"stock node2 - gets nothing: this node's policy excludes it", "stock")

	h.awaitHint(7, "parley publish orders.new", "send node2 --topic orders.new x")
	h.wantNoHint("publish", "send node2 --topic orders.old x")
	h.wantNoHint("publish", "send node2 --topic stock x")
	h.awaitHint(0, "node2 listens to open", "publish open x")
	h.wantNoHint("listens", "publish secret x")
	h.awaitGroup("@workers")
	h.awaitHint(7, "listen to the topic open: use", "send @workers x")
}

// Topics in hints come from other nodes, and a user may paste the advice into a shell.
func TestHintsSuggestOnlyPlainWords(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--print", "auto")
	h.agent("node2", "--join", one.addr, "--print", "auto")
	h.subscriber("node2", "--group", "billing", "a;$(id)")
	h.subscriber("node2", "--group", "audit", "--", "--keep")
	h.listen("node2", "--topic", "b`id`", "--group", "workers", "--exec", "cat")
	h.awaitGroup("@workers")

	h.awaitHint(3, `on a;$(id): use "parley publish TOPIC"`, "send @billing x")
	h.awaitHint(3, `on --keep: use "parley publish TOPIC"`, "send @audit x")
	h.awaitHint(7, `use "parley publish TOPIC", or run "parley listen --topic TOPIC"`, "send node2 --topic a;$(id) x")
	h.awaitHint(7, "the topic b`id`: use --topic TOPIC", "send @workers x")
	h.awaitHint(7, `use "parley send --topic TOPIC node2", or run "parley subscribe TOPIC"`, "publish --require b`id` x")
}
