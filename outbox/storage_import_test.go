package outbox

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/outbox/internal/store"
)

func openSingleHost(t *testing.T, dir string) *Outbox {
	t.Helper()
	cfg := Config{noSync: true, Logger: slog.New(slog.DiscardHandler)}
	cfg.wired().SharedOutbox = true
	return newNetwork().node("node1").open(t, dir, cfg)
}

// singleHostFile returns a shared outbox's file with waiting, delayed, dead and removed jobs. Some of them have
// tombstones.
func singleHostFile(t *testing.T) []byte {
	const group = "@workers"
	dir := t.TempDir()
	o := openSingleHost(t, dir)
	err := o.do(t.Context(), func(c *change) error {
		store.Must(c.admitReceiver(group))
		newJob := func(opts Options) record {
			r := o.newRecord(group, &opts)
			r.topic, r.origin = "job", "web1"
			return r
		}
		enqueue := func() stored {
			r := newJob(Options{})
			return queued(c.tx, c.enqueue(group, 0, r.encode(ID{})))
		}
		for _, c.inPlace = range []bool{false, true} {
			enqueue()
			c.makeDeadLetter(enqueue(), Failed, "broken")
			c.makeDeadLetter(enqueue(), Failed, "broken")
			removed := enqueue()
			c.withdraw(removed)
			c.storeResult(removed.jobID(), jobResult{fate: fateRemoved})
			delayed := newJob(Options{At: time.Now().Add(time.Hour)})
			c.delay(ID{group, delayed.jobID}, delayed.begin, delayed.encode(ID{}))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	file, err := os.ReadFile(filepath.Join(dir, fileName)) // read before Close, which removes the tombstones
	if err != nil {
		t.Fatal(err)
	}
	return file
}

// jobCounts formats the counters that Open must rebuild.
func jobCounts(o *Outbox) string {
	s := o.Stats()
	groups, err := o.Counts()
	return fmt.Sprint(s.Pending, s.PendingBytes, s.Delayed, s.Dead, s.DeadBytes, s.Results, s.ResultBytes, groups, err)
}

// replaceLeader closes o, and checks that its successor counts the same jobs.
func replaceLeader(t *testing.T, o *Outbox, log *FakeLog) *Outbox {
	t.Helper()
	want := jobCounts(o)
	o.Close()
	next, err := openReplicated(log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { next.Close() })
	if got := jobCounts(next); got != want {
		t.Errorf("the new leader counts %s, want %s", got, want)
	}
	return next
}

// importAndEmpty imports the file in dir and removes its jobs, with a failover after each step.
func importAndEmpty(t *testing.T, dir string) {
	o := openSingleHost(t, dir)
	contents, err := o.export()
	if err != nil {
		t.Fatal(err)
	}
	log := NewFakeLog(contents)
	o = replaceLeader(t, o, log)

	time.Sleep(reclaimBackoff.Max)
	if groups := o.nodesWithTombstones(); len(groups) > 0 {
		t.Errorf("%v still have tombstones", groups)
	}
	o = replaceLeader(t, o, log)

	entries, err := o.List("", ID{}, 100)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		remove(t, o, e.ID)
		o = replaceLeader(t, o, log)
	}
}

func TestImportOfADamagedFile(t *testing.T) {
	flip := func(b []byte) []byte {
		b = bytes.Clone(b)
		b[len(b)-1] ^= 0x40
		return b
	}
	// Each fault runs after a bucket's first pair has been deleted, and may store a damaged copy of it.
	faults := map[string]func(b *bbolt.Bucket, key, value []byte) error{
		"missing": func(*bbolt.Bucket, []byte, []byte) error { return nil },
		"key":     func(b *bbolt.Bucket, key, value []byte) error { return b.Put(flip(key), value) },
		"value":   func(b *bbolt.Bucket, key, value []byte) error { return b.Put(key, flip(value)) },
	}
	for _, bucket := range [][]byte{bucketDeadLetters, bucketOrder, bucketTombstones, bucketReceivers, bucketDelayed, bucketResults} {
		for name, fault := range faults {
			t.Run(string(bucket)+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					dir := t.TempDir()
					if err := os.WriteFile(filepath.Join(dir, fileName), singleHostFile(t), 0o600); err != nil {
						t.Fatal(err)
					}
					edit(t, dir, func(tx *bbolt.Tx) error {
						b := tx.Bucket(bucket)
						key, value := b.Cursor().First()
						store.Must(b.Delete(key))
						return fault(b, key, value)
					})
					importAndEmpty(t, dir)
				})
			})
		}
	}
}
