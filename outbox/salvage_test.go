package outbox

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/outbox/internal/store"
)

// closedOutbox returns the directory of an outbox with n messages for node2.
func closedOutbox(t *testing.T, n int) string {
	dir := t.TempDir()
	o := newNetwork().node("node1").open(t, dir, Config{noSync: true})
	for i := range n {
		put(t, o, "node2", fmt.Sprintf("message-%02d %s", i, strings.Repeat("x", 1000)))
	}
	o.Close()
	return dir
}

// A file that has lost its end is salvaged like one with a damaged page.
func TestSalvageTruncatedFile(t *testing.T) {
	t.Parallel()
	dir := closedOutbox(t, 10)
	var size int64
	edit(t, dir, func(tx *bbolt.Tx) error { // too large for the free pages, so it goes to the end
		size = tx.Size()
		return tx.Bucket(bucketAside).Put([]byte("filler"), make([]byte, 2*size))
	})
	edit(t, dir, func(tx *bbolt.Tx) error { return nil })
	if err := os.Truncate(filepath.Join(dir, fileName), 2*size); err != nil {
		t.Fatal(err)
	}
	o := newNetwork().node("node1").open(t, dir, Config{noSync: true})
	if s := o.Stats(); s.Salvaged != 1 || s.Pending != 10 {
		t.Errorf("%+v", s)
	}
}

// Salvage skips the contents of a bucket that it has skipped.
func TestSalvageMisplacedBucket(t *testing.T) {
	t.Parallel()
	dir := closedOutbox(t, 3)
	edit(t, dir, func(tx *bbolt.Tx) error {
		return store.EnsureBucket(tx.Bucket(bucketKeys), []byte("misplaced")).Put([]byte("k"), []byte("v"))
	})
	o := newNetwork().node("node1").open(t, dir, Config{noSync: true})
	if s := o.Stats(); s.Salvaged != 1 || s.Pending != 3 {
		t.Errorf("%+v", s)
	}
}

// One wrong bit in the name of the bucket of queues makes each queue a misplaced bucket.
func TestSalvageDamagedBucketName(t *testing.T) {
	t.Parallel()
	dir := closedOutbox(t, 3)
	spoil(t, filepath.Join(dir, fileName), string(bucketQueues), true)
	o := newNetwork().node("node1").open(t, dir, Config{noSync: true})
	if s := o.Stats(); s.Salvaged != 1 || s.Pending+s.Vanished != 3 {
		t.Errorf("%+v", s)
	}
	flush(t, o)
}
