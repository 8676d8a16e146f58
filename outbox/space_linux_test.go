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

// Somebody cuts the file off while it is open. What is read there is no longer there (the
// system says SIGBUS): that is an error, not the end of the process.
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
		t.Errorf("List says %v", err)
	}
	if _, err := o.Show(ID{"node2", 20}); !errors.As(err, new(*StoreError)) {
		t.Errorf("Show says %v", err)
	}
	if _, err := o.Put(t.Context(), "node2", "topic", nil, Options{}); !errors.As(err, new(*StoreError)) {
		t.Errorf("Put says %v", err)
	}
	if err := o.Close(); err != nil && !errors.As(err, new(*StoreError)) {
		t.Errorf("Close says %v", err)
	}
}

// smallDisk mounts a file system of that size until the test ends.
func smallDisk(t *testing.T, size string) string {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("not root: no file system can be mounted to be filled")
	}
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size="+size); err != nil {
		t.Skipf("no file system can be mounted to be filled: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	return dir
}
