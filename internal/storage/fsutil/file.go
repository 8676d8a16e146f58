package fsutil

import (
	"errors"
	"io/fs"
	"path/filepath"
)

// WriteFile writes a file atomically: readers see either the old or the new contents, even after a crash.
func WriteFile(path string, mode fs.FileMode, b []byte) error {
	return writeFile(OS{}, path, mode, b, func(File) {})
}

// WriteFileForOwner is like WriteFile, for a directory that a service shares with commands. If the caller is root, it
// assigns the file to the directory's owner, so that the service can still read it.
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
	_ = disk.SyncDir(filepath.Dir(path)) // not every system supports this
	return nil
}
