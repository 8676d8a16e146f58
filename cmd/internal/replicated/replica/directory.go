package replica

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/storage/filelock"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// The names in the directory of a shared outbox.
const (
	replicaDir   = "replica"       // the files of package raftstore
	stagingDir   = "replica.new"   // the replacement for replicaDir, while it is being written
	readyDir     = "replica.ready" // the replacement for replicaDir, once it is complete
	discardedDir = "discarded"     // the last copy that this server stopped using
	hostFile     = "outbox.db"     // the outbox of a single host
	lockFile     = "lock"
	recoverFile  = "recover" // in replicaDir; see Recover
)

func HasReplica(dir string) bool {
	return newDirectory(dir).has(replicaDir) || newDirectory(dir).has(readyDir)
}

func HasHostFile(dir string) bool { return newDirectory(dir).has(hostFile) }

type directory struct {
	disk fsutil.Disk
	root string
}

func newDirectory(root string) directory { return directory{fsutil.OS{}, root} }

func (d directory) path(names ...string) string {
	return filepath.Join(d.root, filepath.Join(names...))
}

func (d directory) has(names ...string) bool {
	_, err := os.Stat(d.path(names...))
	return err == nil
}

// lock creates and locks the directory, and completes a replacement that a crash has interrupted.
func (d directory) lock() (*filelock.Lock, error) {
	if err := fsutil.MkdirAllOn(d.disk, d.root, 0o700); err != nil {
		return nil, err
	}
	lock, err := filelock.Acquire(d.path(lockFile))
	if err != nil {
		return nil, fmt.Errorf("cannot lock %s: %w", d.root, err)
	}
	if err := d.finishReplacement(); err != nil {
		lock.Release()
		return nil, err
	}
	return lock, nil
}

// replace atomically replaces the replica, or the single host's file, with the files that write creates.
func (d directory) replace(write func(dir string) error) error {
	staging := d.path(stagingDir)
	if err := d.disk.RemoveAll(staging); err != nil {
		return err
	}
	if err := write(staging); err != nil {
		return errors.Join(err, d.disk.RemoveAll(staging))
	}
	if err := d.rename(stagingDir, readyDir); err != nil {
		return err
	}
	return d.finishReplacement()
}

func (d directory) finishReplacement() error {
	if !d.has(readyDir) {
		return nil
	}
	if err := d.discard(); err != nil {
		return err
	}
	return d.rename(readyDir, replicaDir)
}

// discard moves the current files to discardedDir. A replica without data is deleted instead, so that it does not
// overwrite an earlier copy there.
func (d directory) discard() error {
	if err := d.removeRecoveryRequest(); err != nil {
		return err
	}
	if raftstore.HasSnapshot(d.path(replicaDir)) {
		if err := d.disk.RemoveAll(d.path(discardedDir)); err != nil {
			return err
		}
		if err := d.rename(replicaDir, discardedDir); err != nil {
			return err
		}
	}
	if d.has(hostFile) {
		if err := fsutil.MkdirAllOn(d.disk, d.path(discardedDir), 0o700); err != nil {
			return err
		}
		if err := d.rename(hostFile, filepath.Join(discardedDir, hostFile)); err != nil {
			return err
		}
	}
	return d.disk.RemoveAll(d.path(replicaDir))
}

// removeRecoveryRequest deletes recoverFile, so that restoring the discarded files later does not start a recovery.
func (d directory) removeRecoveryRequest() error {
	err := d.disk.Remove(d.path(replicaDir, recoverFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return d.disk.SyncDir(d.path(replicaDir))
}

func (d directory) rename(from, to string) error {
	if err := d.disk.Rename(d.path(from), d.path(to)); err != nil {
		return err
	}
	return d.disk.SyncDir(d.root)
}
