package powerloss

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

type Op string

// The operations after which a power loss is simulated. Open changes nothing, but can be made to fail.
const (
	Create   Op = "create"
	Open     Op = "open"
	Write    Op = "write"
	Truncate Op = "truncate"
	Sync     Op = "sync"
	Rename   Op = "rename"
	Remove   Op = "remove"
	SyncDir  Op = "sync directory"
)

// Disk is an fsutil.Disk that changes real files, and records the changes instead of syncing them. It is not safe for
// concurrent use.
type Disk struct {
	// Fail, if set, is called before each operation. If it returns an error, the operation fails with that error.
	// A failed write of more than one sector stores the first half of its data.
	Fail func(op Op, path string) error

	root    string
	tree    tree // the directory tree as the running code sees it
	changes []*change
	checker *Checker
}

var _ fsutil.Disk = (*Disk)(nil)

// NewDisk returns a Disk for the files below root, which must be an empty directory.
func NewDisk(root string) *Disk { return &Disk{root: root, tree: make(tree)} }

func FullDuring(failing Op) func(Op, string) error {
	return func(op Op, _ string) error {
		if op == failing {
			return syscall.ENOSPC
		}
		return nil
	}
}

func (d *Disk) injectedError(op Op, path string) error {
	if d.Fail == nil {
		return nil
	}
	return d.Fail(op, path)
}

func (d *Disk) do(c *change, operation func() error) error {
	if err := d.injectedError(c.op, c.path); err != nil {
		return err
	}
	if err := operation(); err != nil {
		return err
	}
	d.record(c)
	return nil
}

func (d *Disk) record(c *change) {
	d.tree.apply(c)
	d.changes = append(d.changes, c)
	d.cutPower(c.op, c.path)
}

func (d *Disk) cutPower(after Op, path string) {
	if d.checker != nil {
		d.checker.check(string(after) + " " + filepath.Base(path))
	}
}

func (d *Disk) entryOf(path string) entry {
	return entry{d.inodeOf(filepath.Dir(path)), filepath.Base(path)}
}

func (d *Disk) inodeOf(path string) *inode {
	if path == d.root || path == filepath.Dir(path) {
		return rootInode
	}
	return d.tree[d.entryOf(path)]
}

func (d *Disk) creation(path string, isDir bool) *change {
	return &change{op: Create, path: path, inode: &inode{isDir: isDir}, to: d.entryOf(path)}
}

func (d *Disk) OpenFile(path string, flag int, mode fs.FileMode) (fsutil.File, error) {
	op := Open
	if d.inodeOf(path) == nil && flag&os.O_CREATE != 0 {
		op = Create
	}
	if err := d.injectedError(op, path); err != nil {
		return nil, err
	}
	real, err := os.OpenFile(path, flag, mode)
	if err != nil {
		return nil, err
	}
	if op == Create {
		d.record(d.creation(path, false))
	} else if flag&os.O_TRUNC != 0 {
		d.record(&change{op: Truncate, path: path, inode: d.inodeOf(path)})
	}
	return &file{realFile: real, disk: d, inode: d.inodeOf(path)}, nil
}

func (d *Disk) CreateTemp(dir, pattern string) (fsutil.File, error) {
	if err := d.injectedError(Create, filepath.Join(dir, pattern)); err != nil {
		return nil, err
	}
	real, err := os.CreateTemp(dir, pattern)
	if err != nil {
		return nil, err
	}
	d.record(d.creation(real.Name(), false))
	return &file{realFile: real, disk: d, inode: d.inodeOf(real.Name())}, nil
}

func (d *Disk) MkdirAll(dir string, mode fs.FileMode) error {
	dir = filepath.Clean(dir)
	if existing := d.inodeOf(dir); existing != nil {
		return os.MkdirAll(dir, mode) // fails if it is a file
	}
	if err := d.MkdirAll(filepath.Dir(dir), mode); err != nil {
		return err
	}
	return d.do(d.creation(dir, true), func() error { return os.Mkdir(dir, mode) })
}

func (d *Disk) Rename(from, to string) error {
	c := &change{op: Rename, path: to, inode: d.inodeOf(from), from: d.entryOf(from), to: d.entryOf(to)}
	return d.do(c, func() error { return os.Rename(from, to) })
}

func (d *Disk) Remove(path string) error {
	c := &change{op: Remove, path: path, inode: d.inodeOf(path), from: d.entryOf(path)}
	return d.do(c, func() error { return os.Remove(path) })
}

func (d *Disk) RemoveAll(path string) error {
	children, _ := os.ReadDir(path) // Remove reports the error
	for _, child := range children {
		if err := d.RemoveAll(filepath.Join(path, child.Name())); err != nil {
			return err
		}
	}
	if err := d.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (d *Disk) Truncate(path string, size int64) error {
	c := &change{op: Truncate, path: path, inode: d.inodeOf(path), offset: int(size)}
	return d.do(c, func() error { return os.Truncate(path, size) })
}

func (d *Disk) SyncDir(dir string) error {
	if err := d.injectedError(SyncDir, dir); err != nil {
		return err
	}
	synced := d.inodeOf(dir)
	if synced == nil {
		return &fs.PathError{Op: "open", Path: dir, Err: fs.ErrNotExist}
	}
	for _, c := range d.changes {
		c.isDurable = c.isDurable || c.from.dir == synced || c.to.dir == synced
	}
	d.cutPower(SyncDir, dir)
	return nil
}

// NoSync is the disk of the operating system, except that it does not sync directories. It speeds up the recovery from
// each image.
type NoSync struct{ fsutil.OS }

func (NoSync) SyncDir(string) error { return nil }
