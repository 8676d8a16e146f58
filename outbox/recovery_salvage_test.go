package outbox

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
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

func TestSalvageTruncatedFile(t *testing.T) {
	t.Parallel()
	dir := closedOutbox(t, 10)
	var size int64
	edit(t, dir, func(tx *bbolt.Tx) error { // append a value that is too large for the free pages
		size = tx.Size()
		return tx.Bucket(bucketDeadLetters).Put([]byte("filler"), make([]byte, 2*size))
	})
	edit(t, dir, func(tx *bbolt.Tx) error { return nil })
	if err := os.Truncate(filepath.Join(dir, fileName), 2*size); err != nil {
		t.Fatal(err)
	}
	o := newNetwork().node("node1").open(t, dir, Config{noSync: true})
	if s := o.Stats(); s.Salvaged != 1 || s.Pending != 10 {
		t.Errorf("stats = %+v, want Salvaged 1 and Pending 10", s)
	}
}

// Salvage skips a misplaced bucket together with its contents.
func TestSalvageMisplacedBucket(t *testing.T) {
	t.Parallel()
	dir := closedOutbox(t, 3)
	edit(t, dir, func(tx *bbolt.Tx) error {
		return store.EnsureBucket(tx.Bucket(bucketKeys), []byte("misplaced")).Put([]byte("k"), []byte("v"))
	})
	o := newNetwork().node("node1").open(t, dir, Config{noSync: true})
	if s := o.Stats(); s.Salvaged != 1 || s.Pending != 3 {
		t.Errorf("stats = %+v, want Salvaged 1 and Pending 3", s)
	}
}

// A bit flip in the name of the queues bucket makes every queue look misplaced. All messages must still be accounted
// for.
func TestSalvageDamagedBucketName(t *testing.T) {
	t.Parallel()
	dir := closedOutbox(t, 3)
	corrupt(t, filepath.Join(dir, fileName), string(bucketQueues), true)
	o := newNetwork().node("node1").open(t, dir, Config{noSync: true})
	if s := o.Stats(); s.Salvaged != 1 || s.Pending+s.Dead+s.Vanished != 3 {
		t.Errorf("stats = %+v, want Salvaged 1 and 3 messages accounted for", s)
	}
	flush(t, o)
}

// mixedOutbox is a closed outbox with jobs in every state. Each kind fills several pages.
type mixedOutbox struct {
	content []byte
	states  map[ID]JobState
	tops    map[string]int // the offset of each bucket's top page
}

func newMixedOutbox(t *testing.T) *mixedOutbox {
	dir, m := t.TempDir(), &mixedOutbox{states: make(map[ID]JobState), tops: make(map[string]int)}
	w := newNetwork()
	o := w.node("node1").open(t, dir, Config{noSync: true})
	w.node("node3").inbox(t, "", func(context.Context, *Tx, Message) error { return ErrNever })
	body := strings.Repeat("x", 400)
	for range 60 {
		m.states[put(t, o, "node3", body)] = JobFailed
	}
	flush(t, o)
	for range 60 {
		m.states[put(t, o, "node2", body)] = JobWaiting
		m.states[put(t, o, "node2", body, Options{Attempts: 3})] = JobWaiting
		m.states[put(t, o, "node2", body, Options{At: time.Now().Add(time.Hour)})] = JobDelayed
		cancelled := put(t, o, "node2", body)
		remove(t, o, cancelled)
		m.states[cancelled] = JobCancelled
	}
	o.Close()
	s, err := store.Open(dir, fileName, false, wrapStoreError)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.View(func(tx *bbolt.Tx) error {
		size := tx.DB().Info().PageSize
		m.tops["root"], m.tops["queue"] = int(tx.Cursor().Bucket().Root())*size, int(tx.Bucket(bucketQueues).Bucket([]byte("node2")).Root())*size
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			if b.Root() != 0 {
				m.tops[string(name)] = int(b.Root()) * size
			}
			return nil
		})
	}); err != nil {
		t.Fatal(err)
	}
	m.content = contentOf(t, s.Path())
	return m
}

// open applies damage to a copy of the file and opens it. It returns nil if the file is rejected.
func (m *mixedOutbox) open(t *testing.T, damage func(content []byte)) *Outbox {
	dir, content, node := t.TempDir(), bytes.Clone(m.content), newNetwork().node("node1")
	damage(content)
	restoreFile(t, filepath.Join(dir, fileName), content)
	o, err := open(dir, node, node, Config{Logger: silent, noSync: true})
	if err != nil {
		if !isDamage(err) {
			t.Error(err)
		}
		return nil
	}
	t.Cleanup(func() { o.Close() })
	return o
}

// When the top page of a bucket is destroyed, the records below it are recovered.
func TestSalvageKeepsUnreachableRecords(t *testing.T) {
	t.Parallel()
	m := newMixedOutbox(t)
	for _, bucket := range []string{"queue", "delayed", "aside", "endings"} {
		o := m.open(t, func(content []byte) { clear(content[m.tops[bucket]:][:os.Getpagesize()]) })
		if s := o.Stats(); s.Salvaged != 1 || s.Vanished != 0 {
			t.Errorf("%s: stats = %+v, want Salvaged 1 and Vanished 0", bucket, s)
		}
		for id, want := range m.states {
			j, err := o.Job(id)
			if bucket == "queue" && want == JobWaiting {
				if _, err := o.Retry(t.Context(), id); j.Reason != Unknown || err != nil {
					t.Fatalf("%v is %s (%v) and Retry = %v, want Unknown and nil", id, j.State, j.Reason, err)
				}
			} else if j.State != want {
				t.Fatalf("%s: %v is %q, want %q: %v", bucket, id, j.State, want, err)
			}
		}
	}
}

// A page with a wrong element count is detected and repaired without loss.
func TestWrongElementCountIsRepaired(t *testing.T) {
	t.Parallel()
	m := newMixedOutbox(t)
	for bucket, top := range m.tops {
		o := m.open(t, func(content []byte) {
			count := content[top+10:]
			binary.NativeEndian.PutUint16(count, binary.NativeEndian.Uint16(count)/2)
		})
		if s := o.Stats(); s.Salvaged != 1 || s.Vanished != 0 {
			t.Errorf("%s: stats = %+v, want Salvaged 1 and Vanished 0", bucket, s)
		}
		for id, want := range m.states {
			if j, err := o.Job(id); j.State != want {
				t.Fatalf("%s: %v is %q, want %q: %v", bucket, id, j.State, want, err)
			}
		}
	}
}

// No bit flip may make an unhandled job appear done. The flips are biased towards page headers.
func TestDamageNeverMakesAJobDone(t *testing.T) {
	t.Parallel()
	m, random, page := newMixedOutbox(t), testwait.Rand("damage"), os.Getpagesize()
	for range testwait.Size(20, 2000) {
		at := (2+random.IntN(len(m.content)/page-2))*page + random.IntN([]int{48, 256, page}[random.IntN(3)])
		bit := byte(1) << random.IntN(8)
		o := m.open(t, func(content []byte) { content[at] ^= bit })
		if o == nil {
			continue
		}
		for id := range m.states {
			if j, _ := o.Job(id); j.State == JobDone {
				t.Fatalf("byte %d, bit %#x: %v is done; %+v", at, bit, id, o.Stats())
			}
		}
		o.Close()
	}
}

func TestVanishedDeadLetterIsNotDone(t *testing.T) {
	t.Parallel()
	dir, lost := t.TempDir(), ID{"node3", 2}
	restoreFile(t, filepath.Join(dir, fileName), newMixedOutbox(t).content)
	edit(t, dir, func(tx *bbolt.Tx) error { return tx.Bucket(bucketDeadLetters).Delete(idKey(lost)) })
	for _, want := range []uint64{1, 0} { // the loss is reported only once
		o := newNetwork().node("node1").open(t, dir, Config{noSync: true})
		if j, err := o.Job(lost); !errors.Is(err, ErrNotFound) || o.Stats().Vanished != want {
			t.Errorf("Job = %q, %v, stats = %+v, want ErrNotFound and Vanished %d", j.State, err, o.Stats(), want)
		}
		o.Close()
	}
}
