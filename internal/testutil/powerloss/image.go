package powerloss

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// inode is the identity of a file or directory, which a rename does not change.
type inode struct{ isDir bool }

var rootInode = &inode{isDir: true}

type entry struct {
	dir  *inode
	name string
}

type change struct {
	op    Op
	path  string // for messages
	inode *inode

	from, to entry // the entries that it removes and adds, if any

	offset int    // offset of a write, or the size after a truncation
	length int    // length of a write
	data   []byte // data of a write, without the trailing zeros

	isDurable   bool
	isAbandoned bool // its sync has failed, after which Linux keeps the data only in the cache
}

func (c *change) changesContents() bool { return c.op == Write || c.op == Truncate }

type tree map[entry]*inode

func (t tree) apply(c *change) {
	if t[c.from] == c.inode {
		delete(t, c.from)
	}
	if c.to != (entry{}) {
		t[c.to] = c.inode
	}
}

// contents is a file's data, followed by implicit zeros up to size, which makes preallocated space cheap.
type contents struct {
	isDir bool
	data  []byte
	size  int
}

func (f *contents) apply(c *change) {
	if c.op == Truncate {
		f.data, f.size = f.data[:min(len(f.data), c.offset)], c.offset
		return
	}
	if c.length == 0 {
		return
	}
	f.size = max(f.size, c.offset+c.length)
	f.data = append(f.data, make([]byte, max(c.offset+len(c.data)-len(f.data), 0))...)
	clear(f.data[c.offset:min(c.offset+c.length, len(f.data))])
	copy(f.data[c.offset:], c.data)
}

// image has the files and directories of a disk, by their relative paths.
type image map[string]contents

func replay(changes []*change) image {
	entries := make(tree)
	for _, c := range changes {
		entries.apply(c)
	}
	result := make(image)
	var add func(dir *inode, path string)
	add = func(dir *inode, path string) {
		for e, child := range entries {
			if e.dir == dir {
				result[filepath.Join(path, e.name)] = contentsOf(child, changes)
				add(child, filepath.Join(path, e.name))
			}
		}
	}
	add(rootInode, "")
	return result
}

func contentsOf(file *inode, changes []*change) contents {
	f := contents{isDir: file.isDir}
	for _, c := range changes {
		if c.inode == file && c.changesContents() {
			f.apply(c)
		}
	}
	f.data = trimZeros(f.data)
	return f
}

func (m image) key() string {
	var key strings.Builder
	for _, path := range slices.Sorted(maps.Keys(m)) {
		f := m[path]
		fmt.Fprintln(&key, path, f.isDir, f.size, len(f.data))
		key.Write(f.data)
	}
	return key.String()
}

// writeTo creates the files in dir, which must not exist.
func (m image) writeTo(dir string) error {
	err := os.Mkdir(dir, 0o700)
	for _, name := range slices.Sorted(maps.Keys(m)) {
		f, path := m[name], filepath.Join(dir, name)
		if f.isDir {
			err = errors.Join(err, os.Mkdir(path, 0o700))
			continue
		}
		err = errors.Join(err, os.WriteFile(path, f.data, 0o600))
		if f.size > len(f.data) {
			err = errors.Join(err, os.Truncate(path, int64(f.size)))
		}
	}
	return err
}

// compareWith returns an error unless dir has the same files. It ignores extra files that are empty, such as locks.
func (m image) compareWith(dir string) error {
	missing := maps.Clone(m)
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		name = filepath.FromSlash(name)
		delete(missing, name)
		if err != nil || e.IsDir() {
			return err
		}
		data, err := os.ReadFile(filepath.Join(dir, name))
		if f := m[name]; err == nil && (len(data) != f.size || !bytes.Equal(trimZeros(data), f.data)) {
			return fmt.Errorf("%s has other contents", name)
		}
		return err
	})
	if err == nil && len(missing) > 0 {
		return fmt.Errorf("%v are missing", slices.Sorted(maps.Keys(missing)))
	}
	return err
}
