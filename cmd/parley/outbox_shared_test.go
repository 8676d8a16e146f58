//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSharedJobsWorkFromAnyAgent(t *testing.T) {
	h := newHost(t)
	store := h.agent("store", "--data-dir", h.dataDir("store"), "--outbox-at", "store")
	h.agent("web1", "--join", store.addr, "--outbox-at", "store")
	web2Flags := []string{"--join", store.addr, "--data-dir", h.dataDir("web2")}
	web2 := h.agent("web2", append(web2Flags, "--outbox-at", ":local")...)
	earlierJob := []string{"--agent", "web2", "--result", "--idempotency-key", "k", "@g", "echo earlier"}
	earlier := h.storesJob(earlierJob...)
	web2.Kill()
	h.agent("web2", append(web2Flags, "--outbox-at", "store")...)
	if again := h.storesJob(earlierJob...); again != earlier {
		t.Errorf("got local job %s and then %s, want the same ID for one key", earlier, again)
	}
	store.awaitStderr(" --outbox-at store\n")

	job := func(agent string) string {
		return h.storesJob("--agent", agent, "--result", "--idempotency-key", "cron", "--header", "x=y", "@g", `echo "$PARLEY_FROM $PARLEY_HEADER_X"`)
	}
	id := job("web1")
	if second, third := job("web2"), job("store"); second != id || third != id {
		t.Errorf("got IDs %s, %s and %s, want the same ID for one key", id, second, third)
	}
	h.fails(8, []string{id, "NOT DELIVERED"}, "send", "--agent", "web2", "--outbox", "--idempotency-key", "cron", "@g", "other")
	h.must("send", "--agent", "web2", "--outbox", "away", "x")
	for agent, want := range map[string]int{"web1": 1, "web2": 3, "store": 1} {
		if list := h.must("outbox", "--agent", agent, "--json"); strings.Count(list, "\n") != want || !strings.Contains(list, `"origin":"web1"`) {
			t.Errorf("%s lists:\n%s\nwant %d entries, including the job from web1", agent, list, want)
		}
	}
	h.outputHas("PARLEY_FROM", "outbox", "show", "--agent", "web2", id)

	h.listen("store", "--group", "g", "--exec", "sh")
	h.outputHas("web1 y", "outbox", "result", "--agent", "web2", id)
	h.outputHas("earlier", "outbox", "result", "--agent", "web2", earlier)
	h.fails(1, []string{"has no job"}, "outbox", "result", "--agent", "web1", earlier)

	delayed := h.storesJob("--agent", "web1", "--result", "--delay", "1h", "@g", "head -c 1048576 /dev/zero")
	h.fails(5, []string{"delayed until"}, "outbox", "result", "--agent", "web2", "--no-wait", delayed)
	h.must("outbox", "retry", "--agent", "web2", delayed)
	if size := len(h.must("outbox", "result", "--agent", "web1", delayed)); size != 1<<20 {
		t.Errorf("got a result of %d bytes, want 1 MiB", size)
	}

	canceled := h.storesJob("--agent", "web1", "--delay", "1h", "@g", "true")
	h.must("outbox", "rm", "--agent", "web2", canceled)
	h.fails(4, []string{"canceled"}, "outbox", "result", "--agent", "web1", canceled)

	h.feed(strings.Repeat("x\n", 300), "send", "--agent", "web1", "--outbox", "--ttl", "1ms", "--lines", "@nobody")
	eventually(t, "two pages of dead letters are listed", func() bool {
		return strings.Count(h.must("outbox", "ls", "--agent", "web2", "--dead", "--json"), "\n") == 300
	})
}

func TestSharedOutboxMovesToAnotherHost(t *testing.T) {
	h := newHost(t)
	h.fails(1, []string{"--data-dir"}, "agent", "--name", "old", "--outbox-at", "old")
	h.fails(1, []string{"three servers"}, "agent", "--name", "old", "--outbox-at", "a,b")
	oldDir, newDir := h.dataDir("old"), h.dataDir("new")
	old := h.agent("old", "--data-dir", oldDir, "--outbox-at", "old")
	h.agent("new", "--data-dir", newDir, "--join", old.addr, "--outbox-at", "old")
	id := h.storesJob("--agent", "new", "--result", "@g", "body")
	h.outputHas(`"waiting":1`, "groups", "--agent", "new", "--json")
	h.outputHas("1 message", "info", "--agent", "old")
	if r := h.do("leave", "--agent", "old", "--drain", "--timeout", "300ms"); r.code != 5 {
		t.Fatalf("the drain ignored the shared job: %+v", r)
	}
	h.must("leave", "--agent", "old")
	h.awaitStatus("new", "old", "left")

	unavailable := func(text string, args ...string) {
		t.Helper()
		eventually(t, strings.Join(args, " ")+" is unavailable", func() bool {
			r := h.do(args...)
			return r.code == 2 && strings.Contains(r.err, "at old is unavailable") && strings.Contains(r.err, text)
		})
	}
	unavailable("NOT DELIVERED", "send", "--timeout", "200ms", "--outbox", "@g", "refused")
	unavailable("has left", "outbox", "result", "--timeout", "200ms", "--no-wait", id)
	unavailable("has left", "outbox", "result", "--timeout", "200ms", id)
	h.must("leave", "--agent", "new")

	h.fails(1, []string{"move that directory"}, "agent", "--name", "old", "--data-dir", oldDir, "--outbox-at", "new")
	if err := os.Rename(filepath.Join(oldDir, "shared-outbox"), filepath.Join(newDir, "shared-outbox")); err != nil {
		t.Fatal(err)
	}
	h.agent("new", "--data-dir", newDir, "--outbox-at", "new")
	if list := h.must("outbox", "--json"); strings.Count(list, "\n") != 1 {
		t.Errorf("only the acknowledged job should exist:\n%s", list)
	}
	h.listen("new", "--group", "g", "--exec", "cat")
	h.outputHas("body", "outbox", "result", id)
}
