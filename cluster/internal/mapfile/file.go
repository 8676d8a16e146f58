// Package mapfile persists a shared map as a log of its changes, which is compacted when it reaches twice the map's
// size.
//
// The map is in memory anyway, so the file needs no index. A database such as bbolt would write whole pages for each
// key, memory-map a second copy of the data, and add a dependency to every program that uses package cluster.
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

// Source is a map that groups its changes into numbered rounds. Restored entries belong to round 0.
type Source interface {
	// Check validates a chunk, and Restore applies a validated one. Neither retains the slice.
	Check(chunk []byte) error
	Restore(chunk []byte)

	// Unsaved returns a channel that is signaled on the first change of each round.
	Unsaved() <-chan struct{}

	// EndRound ends the current round. It returns the last round with a change, and the last round that invalidated
	// all earlier chunks.
	EndRound() (latest, rewrite uint64)

	// Chunks yields the changes made in or after round. It holds no lock while yielding, and reuses the slice.
	Chunks(round uint64) iter.Seq[[]byte]

	// SavedSize returns the approximate total size of Chunks(0).
	SavedSize() int
}

// File persists one map. It keeps no file descriptor open between saves. Its methods are safe for concurrent use.
type File struct {
	disk   fsutil.Disk
	path   string
	source Source
	warn   func(msg string, args ...any)

	mu        await.Mutex
	saved     uint64    // the last round on disk
	size      int64     // size of the intact part of the file; 0 if there is no file
	damage    error     // set if the file is damaged and has not been moved aside yet
	compactAt time.Time // earliest time to retry a failed compaction
	ended     bool      // Run has returned, so another File may be using the path

	err atomic.Pointer[error] // result of the last save; readable while a slow disk blocks mu
}

// Path returns the path of a map's file. Names that differ only in case or in slashes get different files.
func Path(dataDir, name, extension string) string {
	readable := strings.NewReplacer("/", "_", ".", "_").Replace(strings.ToLower(name))
	sum := sha256.Sum256([]byte(name))
	return filepath.Join(dataDir, "maps", fmt.Sprintf("%s-%x.%s", readable, sum[:8], extension))
}

// Load restores source from the file at path, if it exists, without writing anything. It fails if the file cannot be
// read or was written by a later release.
//
// Nothing is restored from a damaged file, since the damage may hide deletions. The first save moves such a file
// aside.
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
	// saveInterval is the delay between saves. A crash can lose the changes from this interval plus the duration of
	// two saves.
	saveInterval = 250 * time.Millisecond

	// Failed saves back off up to maxRetry, and the warning is repeated every warnInterval.
	maxRetry     = 10 * time.Second
	warnInterval = 5 * time.Minute
)

// Run saves changes until ctx is done, and then saves once more.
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

// Save writes all changes so far to disk. After Run has returned, it only returns the result of the last save.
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
