package raftstore

import (
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

func TestWriteErrorIsPermanent(t *testing.T) {
	s := filled(t)
	s.sync = func(fsutil.File) error { return syscall.EIO }
	must(t, s.SetUint64(termKey, 8))
	s.sync = noSync
	if err := s.StoreLog(&raft.Log{Index: 7}); !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v, want the error of the earlier sync", err)
	}
}

func TestCheckFilesNoticesChangesByOthers(t *testing.T) {
	for name, change := range map[string]func(path string) error{
		"deleted":   os.Remove,
		"truncated": func(path string) error { return os.Truncate(path, 20) },
		"replaced": func(path string) error {
			return errors.Join(os.Remove(path), os.WriteFile(path, make([]byte, 4096), 0o600))
		},
		"unchanged": func(string) error { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			s, isChanged := filled(t), name != "unchanged"
			must(t, change(filepath.Join(s.dir, snapshotName)))
			s.CheckFiles()
			if name == "replaced" { // the file is large enough, so only reading it shows the damage
				_, _, _ = s.Open(snapshotName)
			}
			if got := s.Stats().NeedsSnapshot; got != isChanged || s.Healthy().Err() != nil {
				t.Errorf("got NeedsSnapshot %v and the error %v, want %v and none", got, context.Cause(s.Healthy()), isChanged)
			}
			must(t, saveSnapshot(s, 2, 1))
			if s.Stats().NeedsSnapshot {
				t.Error("got NeedsSnapshot after a new snapshot, want it cleared")
			}

			if err := change(filepath.Join(s.dir, logName)); err != nil {
				t.Skipf("this system protects open files: %v", err)
			}
			s.CheckFiles()
			if err := context.Cause(s.Healthy()); (err != nil) != isChanged {
				t.Errorf("got the error %v, want one only if the log has changed", err)
			}
		})
	}
}

func TestCheckFilesAcceptsALogWithoutSnapshotOrSpareSpace(t *testing.T) {
	d := newDriver(t, t.TempDir(), false)
	defer d.close()
	d.restartOnFullDisk()
	d.store.CheckFiles()
	must(t, context.Cause(d.store.Healthy()))
	d.compare()
}

func delaySyncs(s *Store, delay time.Duration) {
	s.sync = func(fsutil.File) error {
		time.Sleep(delay)
		return nil
	}
}

func TestStalledWriteStopsTheStore(t *testing.T) {
	for delay, wantError := range map[time.Duration]bool{9 * time.Second: false, 11 * time.Second: true} {
		synctest.Test(t, func(t *testing.T) {
			s := filled(t)
			delaySyncs(s, delay)
			if err := s.StoreLog(&raft.Log{Index: 7}); (err != nil) != wantError {
				t.Errorf("a sync of %v: got %v, want an error: %v", delay, err, wantError)
			}
		})
	}
}

func TestSyncTimeIsAMovingAverageWeightedByTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := filled(t)
		var average float64
		after := func(took time.Duration) float64 {
			return took.Seconds() + (average-took.Seconds())*math.Exp(-took.Seconds()/5)
		}
		wantSyncTime := func(want float64) {
			if got := s.Stats().SyncTime.Seconds(); math.Abs(got-want) > 1e-6 {
				t.Errorf("got %v s, want %v s", got, want)
			}
		}
		for _, took := range []time.Duration{time.Second, 8 * time.Second, time.Millisecond, 2 * time.Second} {
			delaySyncs(s, took)
			duringSync := max(average, after(took/2))
			time.AfterFunc(took/2, func() { wantSyncTime(duringSync) })
			must(t, s.SetUint64(termKey, 8))
			average = after(took)
			wantSyncTime(average)
		}
	})
}

func TestIdleLogIsSyncedEveryFiveSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, syncs := filled(t), 0
		s.sync = func(fsutil.File) error {
			syncs++
			return nil
		}
		for range 30 {
			time.Sleep(time.Second)
			s.CheckFiles()
		}
		if syncs != 6 {
			t.Errorf("got %d syncs in 30 s, want 6", syncs)
		}
	})
}
