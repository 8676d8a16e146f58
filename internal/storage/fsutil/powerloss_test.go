package fsutil_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/testutil/powerloss"
)

const missing = "no file"

func readFile(path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return missing
	}
	return string(text)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestFileInNewDirectoriesSurvivesPowerLoss(t *testing.T) {
	root, name := t.TempDir(), filepath.Join("a", "b", "c", "file")
	disk, path := powerloss.NewDisk(root), filepath.Join(root, name)
	checker := powerloss.Check(t, disk, func(root string) string { return readFile(filepath.Join(root, name)) })
	previous := missing
	for _, text := range []string{"first", strings.Repeat("longer ", 200), "short", ""} {
		checker.Expect(previous, text)
		must(t, fsutil.MkdirAllOn(disk, filepath.Dir(path)+"/", 0o700))
		must(t, fsutil.WriteFileOn(disk, path, []byte(text)))
		checker.Expect(text)
		previous = text
	}
}

func TestFailedWriteKeepsOnlyTheOldFile(t *testing.T) {
	for _, failing := range []powerloss.Op{powerloss.Create, powerloss.Write, powerloss.Sync, powerloss.Rename} {
		t.Run(string(failing), func(t *testing.T) {
			root := t.TempDir()
			disk, path := powerloss.NewDisk(root), filepath.Join(root, "file")
			must(t, fsutil.WriteFileOn(disk, path, []byte("old")))
			powerloss.Check(t, disk, func(root string) string { return readFile(filepath.Join(root, "file")) }).Expect("old")
			disk.Fail = powerloss.FullDuring(failing)
			if err := fsutil.WriteFileOn(disk, path, []byte("new")); !errors.Is(err, syscall.ENOSPC) || !fsutil.IsFull(err) {
				t.Errorf("got %v, want the error of a full disk", err)
			}
			if files, _ := os.ReadDir(root); len(files) != 1 {
				t.Errorf("got the files %v, want only the old one", files)
			}
		})
	}
}

func TestFailedDirectorySyncIsIgnored(t *testing.T) {
	root := t.TempDir()
	disk, path := powerloss.NewDisk(root), filepath.Join(root, "dir", "file")
	disk.Fail = powerloss.FullDuring(powerloss.SyncDir)
	must(t, fsutil.MkdirAllOn(disk, filepath.Dir(path), 0o700))
	must(t, fsutil.WriteFileOn(disk, path, nil))
}

func TestMkdirAllFailsBelowAFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	must(t, fsutil.WriteFile(path, 0o600, nil))
	if err := fsutil.MkdirAll(filepath.Join(path, "dir"), 0o700); err == nil {
		t.Error("got no error, want one")
	}
}
