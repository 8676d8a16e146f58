package store

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"
)

// An empty commit succeeds on a full disk, so it is no proof that records can be stored again.
func TestRecheckOfAFullDiskNeedsSpace(t *testing.T) {
	parent := t.TempDir()
	s, err := OpenTemporary(parent, "file.db", func(_ string, err error) error { return err })
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	s.SetCommit(func(*bbolt.Tx) error { return syscall.EDQUOT })
	if _, err := s.Update(func(*bbolt.Tx) error { return nil }); !errors.Is(err, ErrDiskFull) {
		t.Fatal(err)
	}
	s.SetCommit((*bbolt.Tx).Commit)

	if err := os.Remove(parent); err != nil { // so that no new data can be written there
		t.Skip("this system cannot remove an open file: ", err)
	}
	if s.Recheck(); s.RecheckDue() == nil {
		t.Error("the error was cleared although the file cannot grow")
	}
	if err := os.Mkdir(parent, 0o700); err != nil {
		t.Fatal(err)
	}
	if s.Recheck(); s.RecheckDue() != nil {
		t.Error("the error has outlasted its cause")
	}
	if files, _ := os.ReadDir(parent); len(files) > 0 {
		t.Errorf("left behind: %v", files)
	}
}
