package outbox

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// Truncating an open file makes reads of its mapping raise SIGBUS. That must become an error, not a crash.
func TestTruncatedOpenFileReturnsErrors(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	o := newNetwork().node("node1").open(t, dir, Config{})
	for i := range 50 {
		put(t, o, "node2", fmt.Sprint(i, strings.Repeat("x", 2000)))
	}
	if err := os.Truncate(filepath.Join(dir, fileName), 8192); err != nil {
		t.Fatal(err)
	}
	if _, err := o.List("", ID{}, 100); !errors.As(err, new(*StoreError)) {
		t.Errorf("List = %v, want a StoreError", err)
	}
	if _, err := o.Show(ID{"node2", 20}); !errors.As(err, new(*StoreError)) {
		t.Errorf("Show = %v, want a StoreError", err)
	}
	if _, err := o.Put(t.Context(), "node2", "topic", nil, Options{}); !errors.As(err, new(*StoreError)) {
		t.Errorf("Put = %v, want a StoreError", err)
	}
	if err := o.Close(); err != nil && !errors.As(err, new(*StoreError)) {
		t.Errorf("Close = %v, want nil or a StoreError", err)
	}
}

// smallDisk mounts a tmpfs of the given size for the duration of the test.
func smallDisk(t *testing.T, size string) string {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("mounting a small file system requires root")
	}
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size="+size); err != nil {
		t.Skipf("cannot mount a small file system: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	return dir
}
