//go:build linux || darwin || dragonfly || freebsd || netbsd || openbsd

package store

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// bbolt closes an unreadable file without unlocking it. openFile must unlock it, or a starting child process would keep
// the lock.
func TestFailedOpenLeavesNoLock(t *testing.T) {
	path := filepath.Join(t.TempDir(), fileName)
	if err := os.WriteFile(path, make([]byte, 64<<10), 0o600); err != nil {
		t.Fatal(err)
	}
	other, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	starting, wait := startProcesses(t)
	defer wait()
	for i := 0; i < 20000 && starting.Err() == nil; i++ {
		if _, err := openFile(path, false); !errors.As(err, new(*DamagedError)) {
			t.Fatal(err)
		}
		if err := syscall.Flock(int(other.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
			t.Fatalf("the file is still locked: %v", err)
		}
		unlock(other)
	}
}
