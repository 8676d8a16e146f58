package notice

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testwait"
)

func TestDirectoryTellsOfARemoval(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	w := Directory(dir)
	defer w.Close()
	if !w.IsLive() {
		t.Skip("the system has no inotify instance to spare")
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	select {
	case <-w.Changes():
	case <-time.After(testwait.Limit):
		t.Error("no change was told")
	}
}

func TestWatchThatCannotTellIsNotLive(t *testing.T) {
	missing := Directory(filepath.Join(t.TempDir(), "missing"))
	defer missing.Close()
	closed := Network()
	closed.Close()
	if missing.IsLive() || closed.IsLive() {
		t.Errorf("live without its directory: %v; after Close: %v", missing.IsLive(), closed.IsLive())
	}
}
