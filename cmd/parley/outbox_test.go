//go:build integration && unix

package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// entry is a line of "parley outbox ls --json", of "show", or of "rm".
type entry struct {
	ID, Node, State, Topic, Key, Why string
	Size, Attempts                   int
	TTL                              int64  `json:"ttl_ms"`
	Body                             string `json:"body"`
	MaybeHandled                     bool   `json:"maybe_handled"`
	Put                              time.Time
	Expires                          *time.Time
	SetAside                         *time.Time `json:"set_aside"`
}

// waiting lists the outbox of an agent.
func (h *host) waiting(agent string, args ...string) (all []entry) {
	h.t.Helper()
	for line := range strings.Lines(h.must(append([]string{"outbox", "ls", "--json", "--agent", agent}, args...)...)) {
		var e entry
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			h.t.Fatalf("%q: %v", line, err)
		}
		all = append(all, e)
	}
	return all
}

// awaitEmptyOutbox waits until an agent's outbox has no waiting messages.
func (h *host) awaitEmptyOutbox(agent string) {
	h.t.Helper()
	eventually(h.t, "the outbox of "+agent+" is empty", func() bool { return len(h.waiting(agent)) == 0 })
}

// crash kills an agent and removes the ready file that it leaves behind.
func (n *node) crash() {
	n.t.Helper()
	n.kill()
	if err := os.Remove(n.ready); err != nil {
		n.t.Fatal(err)
	}
}

func (h *host) dataDir(node string) string { return filepath.Join(h.dir, node+".data") }

// stores runs "parley send --outbox", which must succeed, and returns its standard error.
func (h *host) stores(args ...string) string {
	h.t.Helper()
	r := h.do(append([]string{"send", "--outbox"}, args...)...)
	if r.code != 0 || r.out != "" {
		h.t.Fatalf("send --outbox %q: got %+v, want exit code 0 and no output", args, r)
	}
	return r.err
}

// Messages for a node that has never joined are delivered in order when it joins, even if the sender was killed in
// between. They are not repeated after the receiver is killed.
func TestOutboxOutlivesItsNodes(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--data-dir", h.dataDir("node1"))
	if said := h.stores("node2", "first"); !strings.Contains(said, "stored as node2/1; no node named node2 is known") ||
		!strings.Contains(said, "did you mean node1?") {
		t.Errorf("unknown node: got %q, want node2/1 stored and a suggestion", said)
	}
	h.stores("node2", "second", "--topic", "t2", "--ttl", "1h", "--idempotency-key", "k")
	h.fails(8, []string{"NOT DELIVERED", "node2/2, which is waiting"}, "send", "--outbox", "node2", "another", "--topic", "t2", "--idempotency-key", "k")
	if said := h.stores("node2", "second", "--topic", "t2", "--idempotency-key", "k"); !strings.HasPrefix(said, "stored as node2/2;") {
		t.Errorf("same idempotency key: got %q, want node2/2", said)
	}
	one.crash()
	one = h.agent("node1", "--data-dir", h.dataDir("node1"))
	r := h.feed("third", "send", "--outbox", "--json", "node2")
	all := h.waiting("node1")
	if len(all) != 3 {
		t.Fatalf("got entries %+v, want 3", all)
	}
	if r.code != 0 || r.err != "" || !strings.Contains(r.out, `"outcome":"stored"`) ||
		!strings.Contains(r.out, `"id":"`+all[2].ID+`","receiver":"unknown","similar":["node1"]`) {
		t.Errorf("send --outbox --json: got %+v, want the ID, an unknown receiver and a suggestion", r)
	}
	if all[0].ID != "node2/1" || all[0].State != "waiting" || !strings.Contains(all[0].Why, "no node with that name") ||
		all[1].ID != "node2/2" || all[1].Topic != "t2" || all[1].Key != "k" || all[1].TTL != 3600_000 || all[1].Expires == nil || all[1].Size != 6 {
		t.Errorf("got entries %+v, want node2/1 waiting and node2/2 with its options", all)
	}

	two := h.agent("node2", "--data-dir", h.dataDir("node2"), "--join", one.addr)
	two.awaitStdout("outbox from node1 default 5B \"third\"\n")
	out := two.out.String()
	if strings.Count(out, "\n") != 3 || strings.Index(out, `"first"`) > strings.Index(out, `"second"`) || strings.Index(out, `"second"`) > strings.Index(out, `"third"`) {
		t.Errorf("node2 printed\n%s\nwant first, second and third in order", out)
	}
	h.awaitEmptyOutbox("node1")
	two.crash()
	h.awaitStatus("node1", "node2", "failed")
	if said := h.stores("--agent", "node1", "node2", "fourth"); !regexp.MustCompile(`stored as node2/\d+; node2 has failed`).MatchString(said) {
		t.Errorf("failed node: got %q, want a warning that node2 has failed", said)
	}
	two = h.agent("node2", "--data-dir", h.dataDir("node2"), "--join", one.addr)
	two.awaitStdout(`"fourth"`)
	h.awaitEmptyOutbox("node1")
	if out := two.out.String(); strings.Count(out, "\n") != 1 {
		t.Errorf("node2 printed\n%s\nwant only the fourth message", out)
	}
	h.must("leave", "--agent", "node1")
	if code := one.wait(); code != 0 {
		t.Errorf("node1 exited with %d, want 0", code)
	}
}

// When a listener fails, the message stays in the outbox and blocks those behind it. Every retry has the same ID.
func TestOutboxListener(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--data-dir", h.dataDir("node1"))
	h.agent("node2", "--join", one.addr) // a receiver needs no data directory
	log := filepath.Join(h.dir, "log")
	l := h.listen("node2", "--exec", `read line; echo "$line $PARLEY_KIND $PARLEY_FROM $PARLEY_TOPIC $PARLEY_ID" >> `+log+
		`; test "$line" != bad -o -e `+log+`.good || { echo not today >&2; exit 1; }`)
	h.stores("--agent", "node1", "node2", "bad", "--topic", "x")
	h.stores("--agent", "node1", "node2", "good", "--topic", "x")
	l.awaitStderr("not today")
	eventually(t, "the failure is listed", func() bool {
		all := h.waiting("node1")
		return len(all) == 2 && all[0].Attempts > 0 && strings.Contains(all[0].Why, "not today") && all[0].MaybeHandled
	})
	h.must("outbox", "retry", "--agent", "node1", "node2/1")
	if err := os.WriteFile(log+".good", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	h.awaitEmptyOutbox("node1")
	b, err := os.ReadFile(log)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	for i, line := range lines {
		words := strings.Fields(line)
		switch {
		case len(words) != 5 || words[1] != "outbox" || words[2] != "node1" || words[3] != "x" || !strings.HasPrefix(words[4], "node1/"):
			t.Errorf("the command logged %q, want the body, outbox, node1, x and an ID", line)
		case i == len(lines)-1:
			if words[0] != "good" {
				t.Errorf("got last line %q, want good", line)
			}
		case line != lines[0]:
			t.Errorf("got retry %q, want the same as the first attempt %q", line, lines[0])
		}
	}
	if len(lines) < 3 {
		t.Errorf("got runs\n%s\nwant at least 3", b)
	}
}

// Waiting for a busy listener does not count as an attempt.
func TestOutboxWaitsForListeners(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--data-dir", h.dataDir("node1"))
	two := h.agent("node2", "--data-dir", h.dataDir("node2"), "--join", one.addr)
	busy := filepath.Join(h.dir, "busy")
	l := h.listen("node2", "--exec", "touch "+busy+"; exec sleep 1000", "--parallel", "1")
	h.start("", "request", "--agent", "node1", "node2", "x", "--timeout", "50s")
	eventually(t, "the listener is busy", func() bool { return !gone(busy) })
	h.stores("--agent", "node1", "node2", "patient")
	eventually(t, "the message has been sent", func() bool { return h.waiting("node1")[0].MaybeHandled })
	// The receiver shuts down without handling the message.
	two.signal(syscall.SIGTERM)
	two.awaitStderr("leaving")
	two.signalUntilExit(syscall.SIGTERM)
	l.kill()
	if all := h.waiting("node1"); len(all) != 1 || all[0].Attempts != 0 {
		t.Errorf("after the receiver exited: got %+v, want one entry without attempts", all)
	}
	two = h.agent("node2", "--data-dir", h.dataDir("node2"), "--join", one.addr)
	two.awaitStdout(`"patient"`)
	h.awaitEmptyOutbox("node1")
}

func TestOutboxVerbs(t *testing.T) {
	h := newHost(t)
	h.agent("node1", "--data-dir", h.dataDir("node1"))
	if r := h.do("outbox"); r.code != 0 || r.out != "" || r.err != "the outbox is empty\n" {
		t.Errorf("empty outbox: got %+v, want only a note that it is empty", r)
	}
	if got := h.must("info"); !strings.Contains(got, "outbox") || !strings.Contains(got, "empty") || !strings.Contains(got, h.dataDir("node1")) {
		t.Errorf("info lacks the empty outbox or its directory:\n%s", got)
	}
	if r := h.feed("a\x00b\xff", "send", "--outbox", "node7"); r.code != 0 {
		t.Errorf("binary body: got %+v, want exit code 0", r)
	}
	h.stores("node8", "short", "--ttl", "1ms")
	h.stores("node9", "x")
	eventually(t, "it has expired", func() bool { return len(h.waiting("node1", "--dead")) == 1 })
	if e := h.waiting("node1", "--dead")[0]; e.ID != "node8/1" || e.State != "expired" || e.Why == "" || e.SetAside == nil || e.MaybeHandled {
		t.Errorf("got dead letter %+v, want node8/1 expired", e)
	}
	if all := h.waiting("node1", "--node", "node7"); len(all) != 1 || all[0].ID != "node7/1" {
		t.Errorf("for node7: got %+v, want only node7/1", all)
	}
	table := h.must("outbox")
	if !strings.HasPrefix(table, "ID ") || strings.Count(table, "\n") != 4 || !strings.Contains(table, "node8/1  expired  default  5 ") {
		t.Errorf("got table\n%s\nwant 3 rows with node8/1 expired", table)
	}
	if got := h.must("info"); !strings.Contains(got, "2 messages for 2 nodes") || !strings.Contains(got, "1 dead letter") {
		t.Errorf("info lacks 2 waiting messages and 1 dead letter:\n%s", got)
	}
	if got := h.must("info", "--json"); !strings.Contains(got, `"waiting":2`) || !strings.Contains(got, `"puts":3`) || !strings.Contains(got, `"inbox":{`) {
		t.Errorf("info --json lacks the outbox and inbox counters:\n%s", got)
	}

	if got := h.must("outbox", "show", "node7/1"); got != "a\x00b\xff" {
		t.Errorf("show printed %q, want the raw body", got)
	}
	if got := h.must("outbox", "show", "node7/1", "--json"); !strings.Contains(got, `"body_base64":"YQBi/w=="`) || strings.Contains(got, "content") {
		t.Errorf("show --json printed %s, want only body_base64", got)
	}
	if got := h.must("outbox", "retry", "--json", "node8/1"); got != `{"id":"node8/2","was":"node8/1"}`+"\n" {
		t.Errorf("retry --json printed %s, want node8/2 replacing node8/1", got)
	}
	eventually(t, "it has expired again", func() bool { return len(h.waiting("node1", "--dead")) == 1 })
	r := h.do("outbox", "rm", "node8/2", "node7/1", "node7/2")
	if r.code != 6 || r.out != "" || !strings.Contains(r.err, "removed node8/2\nremoved node7/1\nparley: removed 2 of 3: node7/2") {
		t.Errorf("rm with one missing ID: got %+v, want exit code 6 and 2 of 3 removed", r)
	}
	h.fails(1, []string{"node7/1", "no longer exists", "cancelled"}, "outbox", "rm", "node7/1")
	h.fails(1, []string{"no longer exists"}, "outbox", "show", "node7/1")
	h.fails(1, []string{"no longer exists"}, "outbox", "retry", "node7/1")
	h.fails(1, []string{`"17"`, "NODE/NUMBER"}, "outbox", "rm", "17")
	h.fails(1, []string{"ID"}, "outbox", "rm")
	h.fails(1, []string{"outbox lst", "did you mean ls"}, "outbox", "lst")
	eventually(t, "completion, which gives up on a slow agent, offers the message", func() bool {
		return h.must("__complete=", "outbox", "rm") == "node9/1\n"
	})

	h.fails(1, []string{"--ttl", "positive"}, "send", "--outbox", "node7", "x", "--ttl", "0s")
	h.fails(1, []string{"--outbox cannot be combined with --join", "--data-dir"}, "send", "--outbox", "--join", "127.0.0.1:9", "node7", "x")
	h.fails(1, []string{"--idempotency-key", "64"}, "send", "--outbox", "node7", "x", "--idempotency-key", strings.Repeat("k", 65))
	h.fails(1, []string{"reserved", "NOT DELIVERED"}, "send", "--outbox", "node7", "x", "--topic", "$x")
	h.fails(2, []string{"NOT DELIVERED"}, "send", "--socket", "nowhere.sock", "--outbox", "node7", "x")
	h.agent("node2")
	h.fails(1, []string{"node2 has no outbox", "NOT DELIVERED", "--data-dir"}, "send", "--agent", "node2", "--outbox", "node7", "x")
	h.fails(1, []string{"node2 has no outbox", "--data-dir"}, "outbox", "--agent", "node2")
	h.fails(1, []string{"node2 has no outbox", "--data-dir"}, "outbox", "rm", "--agent", "node2", "node7/1")
}

// A problem with the data directory is reported in one line instead of a crash.
func TestDataDirectories(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--data-dir", h.dataDir("node1"))
	h.stores("node9", "kept")
	for _, box := range []string{"inbox", "outbox"} {
		info, err := os.Stat(filepath.Join(h.dataDir("node1"), box, box+".db"))
		if err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: got %v, %v; want mode 0600", box, info, err)
		}
	}
	refused := func(code int, words []string, name, dir string) {
		t.Helper()
		p := h.agentNotReady(name, "--data-dir", dir)
		if got := p.wait(); got != code {
			t.Errorf("the exit code is %d, want %d", got, code)
		}
		_, last, _ := strings.Cut(p.errOut.String(), "parley: ")
		for _, w := range append(words, "could not start") {
			if !strings.Contains(last, w) || strings.Count(last, "\n") != 1 {
				t.Errorf("%q is not in %q", w, last)
			}
		}
	}
	refused(1, []string{"another process", "inbox.db", "--data-dir"}, "node2", h.dataDir("node1"))
	one.crash()
	refused(1, []string{"node with a different name: node1", "--name"}, "node2", h.dataDir("node1"))

	outbox := filepath.Join(h.dataDir("node1"), "outbox", "outbox.db")
	whole, err := os.ReadFile(outbox)
	if err != nil {
		t.Fatal(err)
	}

	// One damaged record does not prevent the agent from starting.
	damaged := []byte(strings.ReplaceAll(string(whole), "kept", "kxpt"))
	if err := os.WriteFile(outbox, damaged, 0o600); err != nil {
		t.Fatal(err)
	}
	one = h.agent("node1", "--data-dir", h.dataDir("node1"))
	one.awaitStderr("record 1 for node9 is damaged")
	if all := h.waiting("node1"); len(all) != 1 || all[0].State != "damaged" || !strings.Contains(all[0].Why, "checksum") {
		t.Errorf("got %+v, want one damaged entry", all)
	}
	h.fails(1, []string{"node9/1 cannot be shown", "damaged"}, "outbox", "show", "node9/1")
	h.fails(1, []string{"node9/1 was not retried", "damaged"}, "outbox", "retry", "node9/1")
	h.must("outbox", "rm", "node9/1")

	file := filepath.Join(h.dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	p := h.agentNotReady("node3", "--data-dir", file)
	if got := p.wait(); got != 1 || !strings.Contains(p.errOut.String(), file) {
		t.Errorf("data directory is a file: got exit code %d, %s; want 1 and the path", got, p.errOut.String())
	}
}

// smallDisk mounts a file system of the given size at dir.
func (h *host) smallDisk(dir, size string) {
	h.t.Helper()
	if err := os.Mkdir(dir, 0o700); err != nil {
		h.t.Fatal(err)
	}
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", "mode=700,size="+size, "parley-test", dir).CombinedOutput(); err != nil {
		h.t.Skipf("needs to mount a small tmpfs, as root on Linux can: %v %s", err, out)
	}
	h.t.Cleanup(func() { // runs after the agents have exited
		if out, err := exec.Command("umount", "-l", dir).CombinedOutput(); err != nil {
			h.t.Errorf("umount: %v %s", err, out)
		}
	})
}

// A full disk rejects the new message and loses no stored one.
func TestDiskFull(t *testing.T) {
	h := newHost(t)
	dir := h.dataDir("node1")
	h.smallDisk(dir, "512k")
	one := h.agent("node1", "--data-dir", dir)
	body, stored := strings.Repeat("x", 64<<10), 0
	var r result
	for r.code == 0 && stored < 16 {
		if r = h.feed(body, "send", "--outbox", "--agent", "node1", "node2"); r.code == 0 {
			stored++
		}
	}
	h.check(r, 8, []string{"for node2 is not in the outbox (NOT DELIVERED)", "disk is full", "free some disk space"}, "send --outbox")
	if stored == 0 || len(h.waiting("node1")) != stored {
		t.Errorf("stored %d messages and got %d waiting, want the same nonzero number", stored, len(h.waiting("node1")))
	}
	// Delivering the stored messages frees disk space.
	two := h.agent("node2", "--join", one.addr)
	h.awaitEmptyOutbox("node1")
	if got := strings.Count(two.out.String(), "outbox from node1"); got != stored {
		t.Errorf("stored %d messages, but %d were delivered", stored, got)
	}
	h.stores("--agent", "node1", "node2", "room again")
	two.awaitStdout(`"room again"`)
}

func TestIdempotencyKeyAndTTLOfDirectCalls(t *testing.T) {
	h := newHost(t)
	_, two := h.pair()
	for range 2 {
		h.must("send", "--agent", "node1", "node2", "once", "--idempotency-key", "k", "--ttl", "1m")
	}
	h.must("send", "--agent", "node1", "node2", "another", "--idempotency-key", "k2")
	two.awaitStdout(`"another"`)
	if out := two.out.String(); strings.Count(out, `"once"`) != 1 {
		t.Errorf("node2 printed\n%s\nwant the keyed message once", out)
	}
	count := filepath.Join(h.dir, "count")
	h.listen("node2", "--topic", "n", "--exec", "echo x >> "+count+"; wc -l < "+count)
	for range 2 {
		if got := h.must("request", "--agent", "node1", "node2", "x", "--topic", "n", "--idempotency-key", "k3"); strings.TrimSpace(got) != "1" {
			t.Errorf("got reply %q, want 1", got)
		}
	}
	h.fails(5, []string{"NOT DELIVERED", "time to live", "--ttl"}, "send", "--agent", "node1", "node2", "late", "--ttl", "1ns")
	h.fails(1, []string{"--idempotency-key cannot be combined with --join"}, "send", "--join", "127.0.0.1:9", "node2", "x", "--idempotency-key", "k")
	h.fails(1, []string{"--ttl", "positive"}, "request", "--agent", "node1", "node2", "x", "--ttl", "0s")
}
