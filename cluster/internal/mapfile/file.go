// Package mapfile keeps a shared map in a File: a log of its changes, which is rewritten when it has twice the map's size.
//
// The map is in memory anyway, so the file needs no index. A database such as bbolt would write whole pages for each
// key, map them into memory beside the map, and add a module to every program that uses package cluster.
package mapfile

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Source is a map that numbers its changes by rounds. What it has restored is of round 0.
type Source interface {
	// Check fails for a malformed chunk, and Restore applies a checked one. Neither keeps the slice.
	Check(chunk []byte) error
	Restore(chunk []byte)

	// Unsaved returns a channel that gets a value at the first change of a round.
	Unsaved() <-chan struct{}

	// EndRound returns the last round with a change, and the last that has made all earlier chunks void.
	EndRound() (latest, rewrite uint64)

	// Chunks yields what has changed from a round on. It holds no lock while it yields, and reuses the slice.
	Chunks(round uint64) iter.Seq[[]byte]

	// SavedSize returns about the size of Chunks(0).
	SavedSize() int
}

// File is the file of one map. It holds no descriptor between saves. Its methods are safe for concurrent use.
type File struct {
	disk   fsutil.Disk
	path   string
	source Source
	warn   func(msg string, args ...any)

	mu        await.Mutex
	saved     uint64    // the last round on disk
	size      int64     // of what is intact; 0 without a file
	damage    error     // of a file that has yet to be set aside
	compactAt time.Time // not earlier, after a failure
	ended     bool      // Run has returned, and the path may be another File's

	err atomic.Pointer[error] // of the last save; readable while a slow disk blocks mu
}

// Path returns the path of a map's file. Names that differ only in case or in slashes get different files.
func Path(dataDir, name, extension string) string {
	readable := strings.NewReplacer("/", "_", ".", "_").Replace(strings.ToLower(name))
	sum := sha256.Sum256([]byte(name))
	return filepath.Join(dataDir, "maps", fmt.Sprintf("%s-%x.%s", readable, sum[:8], extension))
}

// Load restores source from a file, if there is one, and writes nothing. It fails if the file cannot be read, or is
// of a later release.
//
// A damaged file restores nothing, since the damage may hide deletions. The first save sets it aside.
func Load(path string, source Source, warn func(msg string, args ...any)) (*File, error) {
	f := &File{disk: fsutil.OS{}, path: path, source: source, warn: warn}
	switch err := f.load(); {
	case errors.Is(err, errDamaged):
		f.damage = err
	case err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR):
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return f, nil
}

func (f *File) load() error {
	info, err := os.Stat(f.path)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%w; move it away", fsutil.ErrNotRegular)
	}
	file, err := os.Open(f.path)
	if err != nil {
		return err
	}
	defer file.Close()
	f.size, err = scan(file, info.Size(), f.source.Check)
	if err != nil {
		return err
	}
	_, err = scan(file, f.size, func(chunk []byte) error {
		f.source.Restore(chunk)
		return nil
	})
	return err
}

const (
	// saveInterval is the pause between two saves. With the time of two saves, it is what a crash can cost.
	saveInterval = 250 * time.Millisecond

	// After a failure, the pause doubles up to maxRetry. The warning is repeated after warnInterval.
	maxRetry     = 10 * time.Second
	warnInterval = 5 * time.Minute
)

// Run saves the changes until ctx ends, and then once more.
func (f *File) Run(ctx context.Context) {
	for ctx.Err() == nil {
		f.saveUntilDone(ctx)
		await.Sleep(ctx, saveInterval)
		select {
		case <-f.source.Unsaved():
		case <-ctx.Done():
		}
	}
	if err := f.Save(); err != nil {
		f.warn("a shared map was closed with changes that are not on disk", "err", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ended = true
}

func (f *File) saveUntilDone(ctx context.Context) {
	backoff := await.Backoff{Min: saveInterval, Max: maxRetry}
	var warned time.Time
	for err := f.Save(); err != nil; err = f.Save() {
		if time.Since(warned) >= warnInterval {
			f.warn("cannot store a shared map; keeping it in memory and retrying", "err", err)
			warned = time.Now()
		}
		if !backoff.Sleep(ctx) {
			return
		}
	}
}

// Save returns when all earlier changes are on disk. After the end of Run, it returns the result of the last save.
func (f *File) Save() error {
	var warnings []warning
	f.mu.Lock()
	if !f.ended {
		var err error
		warnings, err = f.saveLocked()
		f.err.Store(&err)
	}
	err := f.Err()
	f.mu.Unlock()

	for _, w := range warnings {
		f.warn(w.msg, "file", w.path, "err", w.err)
	}
	if err != nil {
		return fmt.Errorf("%w; make sure that %s is writable and has free space", err, filepath.Dir(f.path))
	}
	return nil
}

// Err returns the error of the latest save, or nil. It does not wait for a save in progress.
func (f *File) Err() error {
	if err := f.err.Load(); err != nil {
		return *err
	}
	return nil
}
