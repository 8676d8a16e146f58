// Package fsutil reads and writes files safely.
//
// Reads have a size limit, so that a wrong path, such as a log or /dev/zero, costs neither time nor memory. Writes
// survive a crash: syncing a file saves its contents, but its name is saved only by syncing its directory.
package fsutil

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
)

// MkdirAll is os.MkdirAll that also syncs the parent of each new directory. It ignores sync
// errors, since a parent may be writable but not readable.
func MkdirAll(dir string, perm os.FileMode) error { return MkdirAllOn(OS{}, dir, perm) }

func MkdirAllOn(disk Disk, dir string, perm os.FileMode) error {
	var parents []string // parents of the directories that do not exist yet
	for d := filepath.Clean(dir); d != filepath.Dir(d); d = filepath.Dir(d) {
		if _, err := os.Stat(d); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		parents = append(parents, filepath.Dir(d))
	}
	if err := disk.MkdirAll(dir, perm); err != nil {
		return err
	}
	for _, parent := range parents {
		_ = disk.SyncDir(parent)
	}
	return nil
}

func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil // Windows neither supports nor needs syncing a directory
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
