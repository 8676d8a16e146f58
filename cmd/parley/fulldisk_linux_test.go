//go:build integration

package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// volume mounts a 4 MiB file system until the test finishes.
func volume(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=4m,mode=700"); err != nil {
		t.Skipf("cannot mount a tmpfs: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return dir
}

func TestAgentOnAFullVolume(t *testing.T) {
	h, vol := newHost(t), volume(t)
	data, ready := filepath.Join(vol, "data"), filepath.Join(vol, "ready")
	one := h.agent("node1", "--data-dir", data)
	for range 15 {
		h.stores("node2", strings.Repeat("x", 100_000))
	}
	one.crash()
	epoch, _ := os.ReadFile(filepath.Join(data, "epoch"))
	if os.WriteFile(filepath.Join(vol, "filler"), make([]byte, 4<<20), 0o600) == nil {
		t.Fatal("the volume is not full")
	}

	two := h.agent("node2", "--print", "on")
	h.start("", "agent", "--name", "node1", "--bind", "127.0.0.1:0", "--data-dir", data, "--ready-file", ready).awaitStderr("the ready file is empty")
	eventually(t, "the ready file appears", func() bool {
		_, err := os.Stat(ready)
		return err == nil
	})
	if now, _ := os.ReadFile(filepath.Join(data, "epoch")); string(now) <= string(epoch) {
		t.Errorf("the stored epoch went from %q to %q, want an increase", epoch, now)
	}
	h.must("outbox", "rm", "--agent", "node1", "node2/2")
	h.must("join", "--agent", "node1", two.addr)
	h.awaitEmptyOutbox("node1")
	eventually(t, "the space comes back", func() bool {
		return os.WriteFile(filepath.Join(vol, "other"), make([]byte, 1<<20), 0o600) == nil
	})
}

func TestGatewayTokenIsWrittenOnceThereIsDiskSpace(t *testing.T) {
	h, vol := newHost(t), volume(t)
	filler := filepath.Join(vol, "filler")
	if os.WriteFile(filler, make([]byte, 5<<20), 0o600) == nil {
		t.Fatal("the volume is not full")
	}
	h.agent("node1", "--socket", filepath.Join(vol, "node1.sock"), "--http", "127.0.0.1:0")
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the token is written", func() bool {
		token, _ := os.ReadFile(filepath.Join(vol, "node1.token"))
		return len(token) > 0
	})
}
