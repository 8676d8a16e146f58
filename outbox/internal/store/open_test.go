package store

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

const fileName = "test.db"

func unwrapped(_ string, err error) error { return err }

// A process that loses the race to create the file must not replace the winner's.
func TestCreationKeepsAnOpenFile(t *testing.T) {
	s, err := Open(t.TempDir(), fileName, false, unwrapped)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	before, _ := os.Stat(s.path)
	err = createFile(s.path, false)
	if after, _ := os.Stat(s.path); err != nil || !os.SameFile(before, after) {
		t.Errorf("the file was replaced: %v", err)
	}
}

func TestConcurrentCreation(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, fileName)
	if err := os.WriteFile(path+emptySuffix+"CRASHED", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	results := make(chan error, 8)
	for range cap(results) {
		go func() { results <- createFile(path, false) }()
	}
	for range cap(results) {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
	s, err := Open(dir, fileName, false, unwrapped)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if files, _ := os.ReadDir(dir); len(files) != 1 {
		t.Errorf("the directory holds %v, want one file", files)
	}
}

// A read error must not be reported as damage, or salvage would drop the messages that it could not read.
func TestReadErrorIsNotDamage(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), fileName)
	if err := os.WriteFile(path, soundFile(t), 0o600); err != nil {
		t.Fatal(err)
	}
	wantSystemError := func(what string, err error) {
		if !errors.As(err, new(*os.PathError)) || errors.As(err, new(*DamagedError)) {
			t.Errorf("%s: got %v, want a PathError that is not a DamagedError", what, err)
		}
	}
	unreadable, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unreadable.Close()
	wantSystemError("the first read of a verification", verifyPages(unreadable))

	salvage := &pages{damaged: func(error) error { return nil }}
	salvage.pair = func([][]byte, []byte, []byte, uint64) error {
		salvage.file.Close()
		return nil
	}
	wantSystemError("a later read of a salvage", salvage.walk(path))
}
