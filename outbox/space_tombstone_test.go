package outbox

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox/internal/inbox"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// fill uses up the free space of a small disk, as another program would, and returns the number of bytes written.
func fill(t *testing.T, disk string) (taken int) {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(disk, "filler"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for block := make([]byte, 4096); err == nil; {
		var n int
		n, err = f.Write(block)
		taken += n
	}
	if !fsutil.IsFull(err) {
		t.Fatal(err)
	}
	return taken
}

// states returns the ID and reason of each entry, as "node2/1" or "node2/1 expired".
func states(t *testing.T, o *Outbox) (all []string) {
	t.Helper()
	for after := (ID{}); ; {
		page, err := o.List("", after, 2)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range page {
			after = e.ID
			if e.Reason == 0 {
				all = append(all, e.ID.String())
			} else {
				all = append(all, fmt.Sprint(e.ID, " ", e.Reason))
			}
		}
		if len(page) == 0 {
			return all
		}
	}
}

func wantStates(t *testing.T, o *Outbox, want ...string) {
	t.Helper()
	if got := states(t, o); !slices.Equal(got, want) {
		t.Fatalf("the outbox has %q, want %q", got, want)
	}
}

func remove(t *testing.T, o *Outbox, id ID) {
	t.Helper()
	if _, err := o.Remove(t.Context(), id); err != nil {
		t.Fatal(err)
	}
}

// Delivery must succeed although another program refills the disk before each restart.
func TestDeliveryOnDiskFilledByOtherPrograms(t *testing.T) {
	testwait.Heavy(t)
	for _, c := range []struct{ messages, size int }{{2000, 100}, {200, 3000}, {21, 100_000}, {7, 1 << 20}} {
		t.Run(fmt.Sprint(c.size), func(t *testing.T) {
			disk, w, cfg := smallDisk(t, "32m"), newNetwork(), Config{noSync: true}
			o := w.node("node1").open(t, disk, cfg)
			var want []string
			for i := 1; i <= c.messages; i++ {
				body, opts := fmt.Sprintf("%04d", i)+strings.Repeat("x", c.size-4), Options{Key: fmt.Sprint(i)}
				if i == 5 {
					opts.TTL = time.Second
				} else if i != 3 {
					want = append(want, body)
				}
				put(t, o, "node2", body, opts)
			}
			o.Close()
			fill(t, disk)
			o = w.node("node1").open(t, disk, cfg)
			remove(t, o, ID{"node2", 3})
			testwait.For(t, "a message expires", func() bool { return o.Stats().Dead == 1 })
			o.Close()
			fill(t, disk)

			o = w.node("node1").open(t, disk, cfg)
			b := w.node("node2").inbox(t, "", journal)
			flush(t, o)
			wantEffects(t, b, want...)
			wantStates(t, o, "node2/5 expired")
			remove(t, o, ID{"node2", 5})
			o.Close()
			if freed, stored := fill(t, disk), c.messages*c.size; freed < stored-shrinkGain {
				t.Errorf("%d bytes were freed after %d were delivered", freed, stored)
			}

			o = w.node("node1").open(t, disk, cfg)
			if id := put(t, o, "node2", want[0], Options{Key: "1"}); id.Seq != 1 || o.Stats().Damaged > 0 {
				t.Errorf("repeated Put = %v, want node2/1 and no damage; stats = %+v", id, o.Stats())
			}
		})
	}
}

// Open must succeed even if no commit can. Deallocating the file's unused pages on a full disk imitates a copy-on-write
// file system.
func TestOpenWithoutSpaceForAnyCommit(t *testing.T) {
	disk, w := smallDisk(t, "1m"), newNetwork()
	o, own := w.node("node1").open(t, disk, Config{}), w.node("node1").inbox(t, disk, journal)
	put(t, o, "node2", "1")
	if err := errors.Join(o.Close(), own.Close()); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{fileName, inbox.FileName} {
		if err := store.PunchUnused(filepath.Join(disk, name)); err != nil {
			t.Fatal(err)
		}
	}
	fill(t, disk)
	w.node("node1").inbox(t, disk, journal)
	if err := w.node("node1").open(t, disk, Config{}).Close(); err != nil {
		t.Error(err)
	}
	o = w.node("node1").open(t, disk, Config{})
	wantStates(t, o, "node2/1")
	if err := os.Remove(filepath.Join(disk, "filler")); err != nil {
		t.Fatal(err)
	}
	b := w.node("node2").inbox(t, "", journal)
	flush(t, o)
	wantEffects(t, b, "1")
}

// onlyInPlace simulates a full disk on which only commits that leave tombstones succeed.
func onlyInPlace(tx *bbolt.Tx) error {
	if tx.Bucket(bucketTombstones) == nil {
		return syscall.ENOSPC
	}
	return tx.Commit()
}

// crashCopy returns a directory with a copy of o's file as a crash would leave it.
func crashCopy(t *testing.T, o *Outbox) string {
	t.Helper()
	dir := t.TempDir()
	if err := o.store.View(func(tx *bbolt.Tx) error { return tx.CopyFile(filepath.Join(dir, fileName), 0o600) }); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestTombstonesBehaveLikeDeletions(t *testing.T) {
	t.Parallel()
	w, cfg := newNetwork(), Config{noSync: true}
	o := w.node("node1").open(t, t.TempDir(), cfg)
	put(t, o, "node2", "1", Options{TTL: time.Millisecond})
	testwait.For(t, "a dead letter that is moved", func() bool { return o.Stats().Dead == 1 })
	for i := 2; i <= 7; i++ {
		put(t, o, "node2", fmt.Sprint(i), Options{Key: fmt.Sprint(i)})
	}
	o.store.SetCommit(onlyInPlace)
	remove(t, o, ID{"node2", 1})
	remove(t, o, ID{"node2", 2})
	if err := o.do(t.Context(), func(c *change) error {
		for seq := uint64(3); seq <= 6; seq++ {
			c.makeDeadLetter(queued(c.tx, ID{"node2", seq}), Failed, "it failed")
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	remove(t, o, ID{"node2", 4})
	if id, err := o.Retry(t.Context(), ID{"node2", 5}); err != nil || id.Seq != 8 {
		t.Fatalf("Retry = %v, %v, want node2/8", id, err)
	}
	put(t, o, "node2", "4", Options{Key: "4"}) // Remove released the key

	check := func(o *Outbox) {
		t.Helper()
		wantStates(t, o, "node2/3 failed", "node2/6 failed", "node2/7", "node2/8", "node2/9")
		if e, err := o.Show(ID{"node2", 6}); err != nil || string(e.Body) != "6" || e.Text != "it failed" {
			t.Errorf("Show = %+v, %v, want the body \"6\" and the text \"it failed\"", e, err)
		}
		for _, gone := range []uint64{1, 2, 4, 5} {
			if _, err := o.Show(ID{"node2", gone}); !errors.Is(err, ErrNotFound) {
				t.Errorf("Show of message %d = %v, want ErrNotFound", gone, err)
			}
		}
		if s := o.Stats(); s.Pending != 3 || s.Dead != 2 || s.Damaged > 0 {
			t.Errorf("stats = %+v, want Pending 3, Dead 2 and Damaged 0", s)
		}
	}
	check(o)
	dir := crashCopy(t, o)
	o.Close()
	o = w.node("node1").open(t, dir, cfg)
	check(o)
	o.Close() // with free space, Close clears the tombstones
	edit(t, dir, func(tx *bbolt.Tx) error {
		if records := tx.Bucket(bucketQueues).Bucket([]byte("node2")).Stats().KeyN; tx.Bucket(bucketTombstones) != nil || records != 3 {
			t.Errorf("the queue has %d records, want 3 and no tombstones", records)
		}
		return nil
	})
	o = w.node("node1").open(t, dir, cfg)
	check(o)
	b := w.node("node2").inbox(t, "", journal)
	flush(t, o)
	wantEffects(t, b, "7", "5", "4")
}

// If a receiver's state is lost, a new message must not get a number that a tombstone covers.
func TestTombstoneOutlivesADamagedState(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{noSync: true})
	id := put(t, o, "node2", "removed")
	o.store.SetCommit(onlyInPlace)
	remove(t, o, id)
	dir := crashCopy(t, o)
	o.Close()
	edit(t, dir, func(tx *bbolt.Tx) error { return tx.Bucket(bucketReceivers).Put([]byte("node2"), []byte("damaged")) })
	o = w.node("node1").open(t, dir, Config{noSync: true})
	wantStates(t, o, put(t, o, "node2", "new").String())
	b := w.node("node2").inbox(t, "", journal)
	flush(t, o)
	wantEffects(t, b, "new")
}

func TestRunningOutboxShrinks(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, Config{noSync: true})
	put(t, o, "node3", "waits")
	put(t, o, "node4", "dies", Options{TTL: time.Millisecond})
	for range 40 {
		put(t, o, "node2", strings.Repeat("x", 100_000))
	}
	w.node("node2").inbox(t, "", journal)
	// Wait for the delivery separately, because the file may shrink before it finishes.
	testwait.For(t, "only the message for node3 waits", func() bool { return o.Stats().Pending == 1 })
	testwait.For(t, "the file shrinks", func() bool {
		info, err := os.Stat(filepath.Join(dir, fileName))
		return err == nil && info.Size() <= 2*shrinkGain
	})
	put(t, o, "node4", "follows")
	wantStates(t, o, "node3/1", "node4/1 expired", "node4/2")
}

func TestTemporaryInboxOnAFullDisk(t *testing.T) {
	disk := smallDisk(t, "64k")
	if _, err := os.Stat("/dev/shm"); err != nil {
		t.Skip(err)
	}
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{noSync: true})
	fill(t, disk)
	t.Setenv("TMPDIR", disk)
	b := w.node("node2").inbox(t, "", journal)
	put(t, o, "node2", "1")
	flush(t, o)
	wantEffects(t, b, "1")
}

func FuzzTombstone(f *testing.F) {
	l := rangeTombstone{node: "node2", first: 1, last: 7, reason: Expired, text: "late"}
	fuzzing.Add(f, l.key(), l.encode()[store.HeaderSize:])
	f.Fuzz(func(t *testing.T, key, content []byte) {
		value := store.AddChecksum("leftover "+string(key), append(make([]byte, store.HeaderSize), content...))
		if l, err := decodeTombstone(key, value); err == nil && !slices.Equal(l.encode(), value) {
			t.Errorf("%x decodes as %+v, which encodes differently", value, l)
		}
	})
}

// Dead letters alternate with delivered messages, so each delivery needs its own tombstone. The test leaves some free
// space for those.
func TestDeliveryAmongDeadLettersOnAFullDisk(t *testing.T) {
	testwait.Heavy(t)
	for _, size := range []int{10, 20_000} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			disk, w := smallDisk(t, "32m"), newNetwork()
			o := w.node("node1").open(t, disk, Config{noSync: true})
			const pairs = 400
			var want []string
			for i := range pairs {
				body := fmt.Sprint(i, strings.Repeat("x", size))
				want = append(want, body)
				put(t, o, "node2", body)
				put(t, o, "node2", body, Options{TTL: time.Hour})
			}
			o.Close()
			edit(t, disk, func(tx *bbolt.Tx) error {
				return tx.Bucket(store.MetaBucket).Put(keyClock, o.clock.save(time.Now().Add(-2*time.Hour)))
			})
			const room = 256 << 10
			if err := os.Truncate(filepath.Join(disk, "filler"), int64(fill(t, disk)-room)); err != nil {
				t.Fatal(err)
			}
			b := w.node("node2").inbox(t, "", journal)
			o = w.node("node1").open(t, disk, Config{noSync: true})
			flush(t, o)
			wantEffects(t, b, want...)
			if all := states(t, o); len(all) != pairs {
				t.Errorf("%d dead letters, want %d", len(all), pairs)
			}
		})
	}
}
