package fsutil

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// WriteFile writes a file atomically: readers see the old or the new contents, also after a
// crash.
func WriteFile(path string, mode fs.FileMode, b []byte) error {
	return writeFile(path, mode, b, func(*os.File) {})
}

// WriteFileForOwner is WriteFile in a directory that a service shares with commands. What root writes there stays
// readable for the directory's owner.
func WriteFileForOwner(path string, mode fs.FileMode, b []byte) error {
	return writeFile(path, mode, b, func(f *os.File) { giveToOwnerOf(filepath.Dir(path), f) })
}

func writeFile(path string, mode fs.FileMode, b []byte, prepare func(*os.File)) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return err
	}
	prepare(f)
	_, err = f.Write(b)
	err = errors.Join(err, f.Chmod(mode), f.Sync(), f.Close())
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		_ = os.Remove(f.Name())
		return err
	}
	_ = SyncDir(filepath.Dir(path)) // not every system can
	return nil
}
