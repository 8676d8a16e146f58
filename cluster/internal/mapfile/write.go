package mapfile

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

const (
	// slack is how far a file may exceed twice its map's size, so that small files are not rewritten constantly.
	slack = 64 << 10

	compactRetry = time.Minute
)

// warning is a log line that is deferred until the lock is released.
type warning struct {
	msg, path string
	err       error
}

func (f *File) saveLocked() (warnings []warning, err error) {
	if f.damage != nil {
		aside := fmt.Sprintf("%s.damaged-%d", f.path, time.Now().UnixMilli())
		if err := f.disk.Rename(f.path, aside); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("%w, and cannot be moved aside: %w", f.damage, err)
		}
		warnings = append(warnings, warning{"moved a shared map's damaged file aside; the map now contains only what other nodes have", aside, f.damage})
		f.damage = nil
	}

	latest, rewrite := f.source.EndRound()
	intact := f.isIntactLocked()
	switch {
	case latest == f.saved && (intact || f.size == 0): // a map that has never changed needs no file
		return warnings, nil
	case rewrite > f.saved || !intact:
		err = f.rewriteLocked()
	default:
		err = f.appendLocked()
	}
	if err != nil {
		return warnings, err
	}
	f.saved = latest

	if f.size > 2*int64(f.source.SavedSize())+slack && !time.Now().Before(f.compactAt) {
		if err := f.rewriteLocked(); err != nil {
			f.compactAt = time.Now().Add(compactRetry)
			warnings = append(warnings, warning{"cannot compact a shared map's file; free enough disk space for a second copy", f.path, err})
		}
	}
	return warnings, nil
}

// isIntactLocked returns false if the file is missing, has a torn tail, or was modified externally.
func (f *File) isIntactLocked() bool {
	info, err := os.Stat(f.path)
	return err == nil && f.size > 0 && info.Size() == f.size
}

func (f *File) appendLocked() error {
	file, err := f.disk.OpenFile(f.path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	added, err := writeFrames(file, f.source.Chunks(f.saved+1))
	if err := cmp.Or(err, file.Sync(), file.Close()); err != nil {
		_ = f.disk.Truncate(f.path, f.size) // if that fails too, the next save rewrites the file
		return err
	}
	f.size += added
	return nil
}

// rewriteLocked replaces the file atomically. The temporary file has a fixed name, so that crashes leave at most one
// behind.
func (f *File) rewriteLocked() error {
	dir, temporary := filepath.Dir(f.path), f.path+".new"
	if err := fsutil.MkdirAllOn(f.disk, dir, 0o700); err != nil {
		return err
	}
	_ = f.disk.Remove(temporary)
	size, err := f.writeWhole(temporary)
	if err == nil {
		err = f.disk.Rename(temporary, f.path)
	}
	if err != nil {
		_ = f.disk.Remove(temporary)
		return err
	}
	_ = f.disk.SyncDir(dir) // not supported on every system
	f.size = size
	return nil
}

func (f *File) writeWhole(path string) (size int64, err error) {
	file, err := f.disk.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return 0, err
	}
	size, err = writeFrames(io.NewOffsetWriter(file, int64(fileHead)), f.source.Chunks(0))
	size += int64(fileHead)
	if err == nil {
		_, err = file.WriteAt(headOf(size), 0)
	}
	return size, cmp.Or(err, file.Sync(), file.Close())
}
