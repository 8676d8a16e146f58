package oswatch

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestDirectoryReportsARemoval(t *testing.T) {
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
		t.Error("no change was reported")
	}
}

func TestBrokenOrClosedWatchIsNotLive(t *testing.T) {
	missing := Directory(filepath.Join(t.TempDir(), "missing"))
	defer missing.Close()
	closed := Network()
	closed.Close()
	if missing.IsLive() || closed.IsLive() {
		t.Errorf("got live=%v without its directory and %v after Close, want false for both", missing.IsLive(), closed.IsLive())
	}
}

func TestFloodOfChangesIsCoalesced(t *testing.T) {
	dir := t.TempDir()
	begun := time.Now()
	w := Directory(dir)
	defer w.Close()
	told := 0
	for range 20 {
		if err := os.Chmod(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		select {
		case <-w.Changes():
			told++
		case <-time.After(time.Millisecond):
		}
	}
	if took := time.Since(begun); told > 1+int(4*took.Seconds()) {
		t.Errorf("%d changes were reported in %v, want at most 4 per second", told, took)
	}
}
