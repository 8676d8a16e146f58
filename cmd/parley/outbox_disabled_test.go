//go:build integration && unix

package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
)

// An agent starts with unreadable stores and serves everything else, and the command that it recommends works.
func TestUnreadableStoresAreDisabled(t *testing.T) {
	h := newHost(t)
	dir := filepath.Join(h.dir, "node1 data") // the command must quote it
	for _, box := range []string{"inbox", "outbox"} {
		if err := os.MkdirAll(filepath.Join(dir, box), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, box, box+".db"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	one := h.agent("node1", "--data-dir", dir)
	one.awaitStderr("this store is disabled")
	h.must("ping", "--count", "1", "node1")
	h.fails(1, []string{"NOT DELIVERED", "the outbox is disabled", "outbox.db", `run "mv `}, "send", "--outbox", "node1", "x")
	h.fails(1, []string{"the outbox is disabled"}, "outbox", "result", "node1/1")

	var info struct {
		Stats struct{ Inbox, Outbox struct{ Remedy string } }
	}
	if err := json.Unmarshal([]byte(h.must("info", "--json")), &info); err != nil {
		t.Fatal(err)
	}
	for _, remedy := range []string{info.Stats.Inbox.Remedy, info.Stats.Outbox.Remedy} {
		command := regexp.MustCompile(`run "(mv .*)"`).FindStringSubmatch(remedy)
		if command == nil {
			t.Fatalf("no command in %q", remedy)
		}
		if out, err := exec.Command("sh", "-c", command[1]).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command[1], err, out)
		}
	}
	one.signal(syscall.SIGTERM)
	one.wantExit(0)

	h.agent("node1", "--data-dir", dir)
	h.stores("node9", "x")
	if kept, _ := filepath.Glob(filepath.Join(dir, "*", "*.damaged-*")); len(kept) != 2 {
		t.Errorf("got damaged files %q, want 2 kept", kept)
	}
}

func TestAgentWithTruncatedOutboxExits(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--data-dir", h.dataDir("node1"))
	if err := os.Truncate(filepath.Join(h.dataDir("node1"), "outbox", "outbox.db"), 0); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		h.fails(1, []string{"NOT DELIVERED", "truncated", "restart the node"}, "send", "--outbox", "node9", "x")
	}
	one.signal(syscall.SIGTERM)
	one.wantExit(0)
}
