package replica

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/testutil/powerloss"
)

func must(t powerloss.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%v", err)
	}
}

// writeDurably creates files with the same text, and syncs them as package raftstore does.
func writeDurably(disk fsutil.Disk, dir, text string, names ...string) error {
	if err := fsutil.MkdirAllOn(disk, dir, 0o700); err != nil {
		return err
	}
	for _, name := range names {
		file, err := disk.OpenFile(filepath.Join(dir, name), os.O_WRONLY|os.O_CREATE, 0o600)
		if err != nil {
			return err
		}
		_, err = file.Write([]byte(text))
		if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
			return err
		}
	}
	return disk.SyncDir(dir)
}

// layout holds the contents of the files in a directory.
type layout struct {
	snapshot, log, marker, host                    string
	discardedSnapshot, discardedLog, discardedHost string
	discardedMarker                                string
}

func (l layout) String() string {
	type fields layout
	return fmt.Sprintf("%+v", fields(l))
}

// layoutAfterRestart completes an interrupted replacement, as the next start would, and reads the files.
func layoutAfterRestart(root string) string {
	d := directory{powerloss.NoSync{}, root}
	hadReplica := HasReplica(root)
	lock, err := d.lock()
	if err != nil {
		return err.Error()
	}
	lock.Release()
	if hadReplica != d.has(replicaDir) {
		return fmt.Sprintf("HasReplica returned %v", hadReplica)
	}
	read := func(names ...string) string {
		text, _ := os.ReadFile(d.path(names...))
		return string(text)
	}
	return layout{
		snapshot: read(replicaDir, "snapshot"), log: read(replicaDir, "log"), marker: read(replicaDir, recoverFile), host: read(hostFile),
		discardedSnapshot: read(discardedDir, "snapshot"), discardedLog: read(discardedDir, "log"),
		discardedHost: read(discardedDir, hostFile), discardedMarker: read(discardedDir, recoverFile),
	}.String()
}

// replacements lists what a directory may have before its files are replaced with new ones, and what it has afterwards.
var replacements = map[string]struct{ before, after layout }{
	"nothing": {
		layout{},
		layout{snapshot: "new", log: "new"},
	},
	"a single host's file": {
		layout{host: "old"},
		layout{snapshot: "new", log: "new", discardedHost: "old"},
	},
	"a single host's file and a replica without data": {
		layout{host: "old", log: "old"},
		layout{snapshot: "new", log: "new", discardedHost: "old"},
	},
	"a replica that is being recovered": {
		layout{snapshot: "old", log: "old", marker: "old", discardedSnapshot: "older", discardedLog: "older"},
		layout{snapshot: "new", log: "new", discardedSnapshot: "old", discardedLog: "old"},
	},
	"a replica without data": {
		layout{log: "old", discardedSnapshot: "older", discardedLog: "older"},
		layout{snapshot: "new", log: "new", discardedSnapshot: "older", discardedLog: "older"},
	},
}

func directoryWith(t *testing.T, l layout) (directory, *powerloss.Disk) {
	root := t.TempDir()
	disk := powerloss.NewDisk(root)
	d := directory{disk, root}
	for path, text := range map[string]string{
		d.path(replicaDir, "snapshot"): l.snapshot, d.path(replicaDir, "log"): l.log, d.path(replicaDir, recoverFile): l.marker,
		d.path(discardedDir, "snapshot"): l.discardedSnapshot, d.path(discardedDir, "log"): l.discardedLog, d.path(hostFile): l.host,
		d.path(stagingDir, "log"): "left by a crash",
	} {
		if text != "" {
			must(t, writeDurably(disk, filepath.Dir(path), text, filepath.Base(path)))
		}
	}
	return d, disk
}

func replaceWithNewFiles(d directory) error {
	return d.replace(func(dir string) error { return writeDurably(d.disk, dir, "new", "snapshot", "log") })
}

func TestReplacementIsAtomicAcrossPowerLoss(t *testing.T) {
	for name, c := range replacements {
		t.Run(name, func(t *testing.T) {
			d, disk := directoryWith(t, c.before)
			checker := powerloss.Check(t, disk, layoutAfterRestart)
			checker.Expect(c.before.String(), c.after.String())
			must(t, replaceWithNewFiles(d))
			checker.Expect(c.after.String())
		})
	}
}

func TestReplacementReportsEveryFailedChange(t *testing.T) {
	for name, c := range replacements {
		for _, op := range []powerloss.Op{powerloss.Write, powerloss.Rename, powerloss.Remove, powerloss.SyncDir} {
			d, disk := directoryWith(t, c.before)
			disk.Fail = powerloss.FullDuring(op)
			if err := replaceWithNewFiles(d); !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("%s, with a failing %s: got %v, want %v", name, op, err, syscall.ENOSPC)
			}
			if got := layoutAfterRestart(d.root); got != c.before.String() {
				t.Errorf("%s, with a failing %s: got %s, want %s", name, op, got, c.before)
			}
		}
	}
}

func TestFirstFilesInANewDirectorySurvivePowerLoss(t *testing.T) {
	root := t.TempDir()
	disk := powerloss.NewDisk(root)
	d := directory{disk, filepath.Join(root, "shared-outbox")}
	lock, err := d.lock()
	must(t, err)
	defer lock.Release()
	must(t, replaceWithNewFiles(d))
	checker := powerloss.Check(t, disk, func(root string) string { return layoutAfterRestart(filepath.Join(root, "shared-outbox")) })
	checker.Expect(layout{snapshot: "new", log: "new"}.String())
}
