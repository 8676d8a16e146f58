package fsutil

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestRootWritesFilesForTheOwnerOfTheDirectory(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give files away")
	}
	type owner struct{ user, group int }
	for ofDir, want := range map[owner]owner{{1001, 1002}: {1001, 1002}, {0, 1002}: {0, os.Getegid()}} {
		dir := t.TempDir()
		path := filepath.Join(dir, "file")
		if err := os.Chown(dir, ofDir.user, ofDir.group); err != nil {
			t.Skipf("cannot change the owner of a directory: %v", err)
		}
		if err := WriteFileForOwner(path, 0o600, nil); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		stat := info.Sys().(*syscall.Stat_t)
		if got := (owner{int(stat.Uid), int(stat.Gid)}); got != want {
			t.Errorf("in a directory of %+v, got the owner %+v, want %+v", ofDir, got, want)
		}
	}
}

func TestOwnerOfAMissingDirectoryIsIgnored(t *testing.T) {
	chownToDirOwner(filepath.Join(t.TempDir(), "missing"), nil) // any use of the file would panic
}
