package store

import (
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/testutil/powerloss"
)

// snapshotWithBucket returns a read transaction of a database that has only the given bucket.
func snapshotWithBucket(t *testing.T, bucket string) *bbolt.Tx {
	t.Helper()
	db, err := bbolt.Open(filepath.Join(t.TempDir(), fileName), 0o600, &bbolt.Options{NoSync: true})
	Must(err)
	Must(db.Update(func(tx *bbolt.Tx) error { return EnsureBucket(tx, []byte(bucket)).SetSequence(1) }))
	tx, err := db.Begin(false)
	Must(err)
	t.Cleanup(func() {
		_ = tx.Rollback() // the Store may already have rolled it back
		Must(db.Close())
	})
	return tx
}

func bucketsAfterRestart(dir string) string {
	s, err := Open(dir, fileName, false, unwrapped)
	if err != nil {
		return err.Error()
	}
	defer s.Close()
	var names []string
	Must(s.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(name []byte, _ *bbolt.Bucket) error {
			names = append(names, string(name))
			return nil
		})
	}))
	return strings.Join(names, ", ")
}

// powerloss.Disk cannot record bbolt's own writes, so a snapshot of another database stands in for the commit whose
// sync failed.
func TestReplacementAfterAFailedSyncSurvivesPowerLoss(t *testing.T) {
	dir := t.TempDir()
	disk := powerloss.NewDisk(dir)
	Must(copyTo(disk, filepath.Join(dir, fileName), snapshotWithBucket(t, "old")))
	Must(disk.SyncDir(dir))
	s, err := Open(dir, fileName, true, unwrapped)
	Must(err)
	defer s.Close()
	s.disk, s.unsynced = disk, snapshotWithBucket(t, "new")

	checker := powerloss.Check(t, disk, bucketsAfterRestart)
	checker.Expect("old", "new")
	Must(s.MakeDurable())
	checker.Expect("new")
}
