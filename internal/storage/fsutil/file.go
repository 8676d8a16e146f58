package fsutil

import (
	"errors"
	"io/fs"
	"path/filepath"
)

// WriteFile writes a file atomically: readers see the old or the new contents, also after a
// crash.
func WriteFile(path string, mode fs.FileMode, b []byte) error {
	return writeFile(OS{}, path, mode, b, func(File) {})
}

// WriteFileForOwner is WriteFile in a directory that a service shares with commands. What root writes there stays
// readable for the directory's owner.
func WriteFileForOwner(path string, mode fs.FileMode, b []byte) error {
	return writeFile(OS{}, path, mode, b, func(f File) { chownToDirOwner(filepath.Dir(path), f) })
}

func writeFile(disk Disk, path string, mode fs.FileMode, b []byte, prepare func(File)) error {
	f, err := disk.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return err
	}
	prepare(f)
	_, err = f.Write(b)
	err = errors.Join(err, f.Chmod(mode), f.Sync(), f.Close())
	if err == nil {
		err = disk.Rename(f.Name(), path)
	}
	if err != nil {
		_ = disk.Remove(f.Name())
		return err
	}
	_ = disk.SyncDir(filepath.Dir(path)) // not every system can
	return nil
}
