package fsutil

import (
	"io"
	"io/fs"
	"os"
)

// Disk has the functions of package os that change files. Code that must survive a power loss makes its changes through
// a Disk, so that a test can interrupt each of them. Outside of tests, it is always [OS].
type Disk interface {
	OpenFile(path string, flag int, mode fs.FileMode) (File, error)
	CreateTemp(dir, pattern string) (File, error)
	MkdirAll(dir string, mode fs.FileMode) error
	Rename(from, to string) error
	Remove(path string) error
	RemoveAll(path string) error
	Truncate(path string, size int64) error
	SyncDir(dir string) error
}

type File interface {
	io.ReadWriteCloser
	io.WriterAt
	io.ReaderAt
	Name() string
	Fd() uintptr
	Stat() (fs.FileInfo, error)
	Chmod(mode fs.FileMode) error
	Chown(uid, gid int) error
	Truncate(size int64) error
	Sync() error
}

type OS struct{}

func (OS) OpenFile(path string, flag int, mode fs.FileMode) (File, error) {
	return os.OpenFile(path, flag, mode)
}

func (OS) CreateTemp(dir, pattern string) (File, error) { return os.CreateTemp(dir, pattern) }
func (OS) MkdirAll(dir string, mode fs.FileMode) error  { return os.MkdirAll(dir, mode) }
func (OS) Rename(from, to string) error                 { return os.Rename(from, to) }
func (OS) Remove(path string) error                     { return os.Remove(path) }
func (OS) RemoveAll(path string) error                  { return os.RemoveAll(path) }
func (OS) Truncate(path string, size int64) error       { return os.Truncate(path, size) }
func (OS) SyncDir(dir string) error                     { return SyncDir(dir) }
