package powerloss

import (
	"bytes"
	"cmp"
	"io"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

const sectorSize = 512

// realFile hides the methods of *os.File that would write without being recorded, such as ReadFrom.
type realFile interface {
	fsutil.File
	io.Seeker
}

type file struct {
	realFile
	disk  *Disk
	inode *inode
}

// Fd returns an invalid descriptor, because system calls on the real one would bypass the Disk.
func (*file) Fd() uintptr { return ^uintptr(0) }

func (f *file) Write(b []byte) (int, error) {
	b, injected := f.writable(b)
	n, err := f.realFile.Write(b)
	if err != nil {
		return n, err
	}
	end, err := f.Seek(0, io.SeekCurrent)
	f.disk.record(f.writeOf(b, end-int64(n)))
	return n, cmp.Or(err, injected)
}

func (f *file) WriteAt(b []byte, offset int64) (int, error) {
	b, injected := f.writable(b)
	n, err := f.realFile.WriteAt(b, offset)
	if err != nil {
		return n, err
	}
	f.disk.record(f.writeOf(b, offset))
	return n, injected
}

func (f *file) writable(b []byte) ([]byte, error) {
	err := f.disk.injectedError(Write, f.Name())
	switch {
	case err == nil:
		return b, nil
	case len(b) <= sectorSize:
		return nil, err
	}
	return b[:len(b)/2], err
}

func (f *file) writeOf(b []byte, offset int64) *change {
	return &change{op: Write, path: f.Name(), inode: f.inode, offset: int(offset), length: len(b), data: bytes.Clone(trimZeros(b))}
}

func (f *file) Truncate(size int64) error {
	c := &change{op: Truncate, path: f.Name(), inode: f.inode, offset: int(size)}
	return f.disk.do(c, func() error { return f.realFile.Truncate(size) })
}

func (f *file) Sync() error {
	err := f.disk.injectedError(Sync, f.Name())
	for _, c := range f.disk.changes {
		if c.inode != f.inode || !c.changesContents() || c.isDurable {
			continue
		}
		c.isAbandoned = c.isAbandoned || err != nil && c.op == Write
		c.isDurable = err == nil && !c.isAbandoned
	}
	f.disk.cutPower(Sync, f.Name())
	return err
}

func trimZeros(b []byte) []byte {
	var zeros [sectorSize]byte
	for bytes.HasSuffix(b, zeros[:]) {
		b = b[:len(b)-len(zeros)]
	}
	return bytes.TrimRight(b, "\x00")
}
