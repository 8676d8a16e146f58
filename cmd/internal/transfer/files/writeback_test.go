package files

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// slowDisk takes a second for each sync, and fails the first one with err.
type slowDisk struct {
	written, synced atomic.Int64
	err             error
}

func (d *slowDisk) Write(b []byte) (int, error) {
	d.written.Add(int64(len(b)))
	return len(b), nil
}

func (d *slowDisk) Sync() error {
	written := d.written.Load()
	time.Sleep(time.Second)
	d.synced.Store(written)
	err := d.err
	d.err = nil
	return err
}

func TestWritebackStaysCloseToTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, block := &slowDisk{}, make([]byte, 1<<20)
		w := &writeback{file: disk}
		for range 1000 {
			if _, err := w.Write(block); err != nil {
				t.Fatal(err)
			}
			if ahead := disk.written.Load() - disk.synced.Load(); ahead > 2*maxUnsynced {
				t.Fatalf("got %d unsynced bytes, want at most twice maxUnsynced", ahead)
			}
		}
		if err := w.wait(); err != nil {
			t.Error(err)
		}
	})
}

func TestWritebackKeepsTheErrorOfASync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broken := errors.New("input/output error")
		w := &writeback{file: &slowDisk{err: broken}}
		for range 3 {
			w.Write(make([]byte, syncEvery))
			time.Sleep(2 * time.Second)
		}
		if err := w.wait(); err != broken {
			t.Errorf("got %v, want the sync error", err)
		}
	})
}
