package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
	"go.etcd.io/bbolt"
)

// wantReused puts a message with the key "k" and expects an ErrKeyReused whose text contains fate.
func wantReused(t *testing.T, o *Outbox, node, topic, body, fate string) {
	t.Helper()
	before := o.Stats().Pending
	_, err := o.Put(t.Context(), node, topic, []byte(body), Options{Key: "k"})
	if !errors.Is(err, unicast.ErrKeyReused) || !strings.Contains(err.Error(), fate) || o.Stats().Pending > before {
		t.Errorf("%q on %q: %v, want %q; %+v", body, topic, err, fate, o.Stats())
	}
}

func TestKeyBelongsToOneMessage(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, Config{noSync: true})
	first := put(t, o, "node2", "body", Options{Key: "k"})
	wantReused(t, o, "node2", "topic", "other", "node2/1, which is waiting")
	wantReused(t, o, "node2", "other", "body", "node2/1, which is waiting")
	wantReused(t, o, "node2", "topicb", "ody", "node2/1, which is waiting")

	headers, err := codec.NewHeaders("attempt", "2")
	if err != nil {
		t.Fatal(err)
	}
	again, err := o.Put(codec.WithHeaders(t.Context(), headers), "node2", "topic", []byte("body"), Options{Key: "k", TTL: time.Hour})
	if again != first || err != nil {
		t.Errorf("repeat with headers and a TTL = %v, %v, want %v", again, err, first)
	}

	b := w.node("node2").inbox(t, "", journal)
	flush(t, o)
	o.Close()
	o = w.node("node1").open(t, dir, Config{noSync: true})
	wantReused(t, o, "node2", "topic", "other", "node2/1, which was delivered")
	wantEffects(t, b, "body")

	letter := put(t, o, "node3", "body", Options{Key: "k", TTL: time.Millisecond})
	testwait.For(t, "a dead letter", func() bool { return o.Stats().Dead == 1 })
	wantReused(t, o, "node3", "topic", "other", letter.String()+", which is a dead letter (expired)")
	retried, err := o.Retry(t.Context(), letter)
	if err != nil || retried == letter {
		t.Fatalf("Retry = %v, %v, want a new ID", retried, err)
	}
	wantReused(t, o, "node3", "topic", "other", retried.String())
}

func TestOnceIsPartOfTheFingerprint(t *testing.T) {
	if (&record{once: true}).fingerprint() == new(record).fingerprint() {
		t.Error("a message with Once counts as a repeat of one without")
	}
}

func TestKeyWithoutAFingerprint(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, Config{noSync: true})
	first := put(t, o, "node2", "body", Options{Key: "k"})
	o.Close()
	edit(t, dir, func(tx *bbolt.Tx) error {
		const key = "node2\x00k"
		keys := tx.Bucket(bucketKeys)
		released := append([]byte(nil), keys.Get([]byte(key))[:store.HeaderSize+16]...)
		return keys.Put([]byte(key), store.AddChecksum("key "+key, released))
	})
	o = w.node("node1").open(t, dir, Config{noSync: true})
	wantReused(t, o, "node2", "topic", "other", "node2/1, which is waiting")
	whileWaiting := put(t, o, "node2", "body", Options{Key: "k"})
	b := w.node("node2").inbox(t, "", journal)
	flush(t, o)
	if afterwards := put(t, o, "node2", "body", Options{Key: "k"}); whileWaiting != first || afterwards != first {
		t.Errorf("repeats of %v are %v and %v", first, whileWaiting, afterwards)
	}
	wantEffects(t, b, "body")
}

// A repeated Put must succeed even if the outbox is full, because its message is already stored.
func TestRepeatedPutSucceedsWhenFull(t *testing.T) {
	body := strings.Repeat("x", 60_000)
	check := func(t *testing.T, o *Outbox, first ID) {
		if again, err := o.Put(t.Context(), "node2", "topic", []byte(body), Options{Key: "k"}); again != first || err != nil {
			t.Errorf("repeated Put = %v, %v, want %v", again, err, first)
		}
		wantReused(t, o, "node2", "topic", body+"y", "node2/1, which is waiting")
	}
	t.Run("in the outbox", func(t *testing.T) {
		o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true, MaxBytes: 100_000, MaxMessage: 70_000})
		check(t, o, put(t, o, "node2", body, Options{Key: "k"}))
		if _, err := o.Put(t.Context(), "node2", "topic", []byte(body), Options{Key: "new"}); !errors.As(err, new(*FullError)) {
			t.Errorf("Put of a new message = %v, want a FullError", err)
		}
	})
	// The first commit fails on a full disk. The repeated Put needs no space, so it must still succeed.
	t.Run("on the disk", func(t *testing.T) {
		o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true})
		first, commits := put(t, o, "node2", body, Options{Key: "k"}), 0
		o.store.SetCommit(func(tx *bbolt.Tx) error {
			if commits++; commits%2 == 1 {
				return syscall.ENOSPC
			}
			return tx.Commit()
		})
		check(t, o, first)
	})
}

func keyedPut(o *Outbox, node, key string) (ID, error) {
	return o.Put(context.Background(), node, "topic", nil, Options{Key: key})
}

func longKey(i int) putKeys {
	return putKeys{key: fmt.Sprintf("%064d", i), scope: "invoices.monthly.render\x00"}
}

// addKeys stores count keys of the maximum length without their messages.
func addKeys(t *testing.T, o *Outbox, node string, count int) {
	t.Helper()
	for first := 0; first < count; first += commitOps {
		err := o.do(t.Context(), func(c *change) error {
			for i := first; i < min(first+commitOps, count); i++ {
				keys := longKey(i)
				if err := c.admitKey(node, keys); err != nil {
					return err
				}
				c.rememberKey(ID{node, uint64(i + 1)}, keys)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestKeyOutlastsManyLaterKeys(t *testing.T) {
	count := testwait.Size(70_000, 720_000)
	synctest.Test(t, func(t *testing.T) {
		log := NewFakeLog(memkv.New())
		open := func() *Outbox {
			var cfg Config
			log.Elect(&cfg)
			return newNetwork().node("node1").open(t, "", cfg)
		}
		o := open()
		addKeys(t, o, "@payments", 1)
		addKeys(t, o, "@accounting-workers", count)
		before := friend.Of(o).Usage()
		o.Close()

		o = open()
		if after := friend.Of(o).Usage(); !slices.Equal(after, before) {
			t.Errorf("the next leader's usage is %v, want %v", after, before)
		}
		time.Sleep(keyRetention - time.Second)
		err := o.do(t.Context(), func(c *change) error {
			seq, err := c.findDuplicate("@payments", longKey(0))
			if seq != 1 {
				t.Error("the first key was forgotten")
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}

		commits := len(log.Appends())
		time.Sleep(2 * clockCheckInterval)
		if keys, largest := o.Stats().Keys, slices.Max(log.Appends()[commits:]); keys != 0 || largest > 256<<10 {
			t.Errorf("%d expired keys remain, and the largest commit had %d bytes", keys, largest)
		}
	})
}

func TestStaleIndexEntryDoesNotExpireAKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, dir := newNetwork().node("node1"), t.TempDir()
		o := node.open(t, dir, Config{noSync: true})
		first := put(t, o, "node2", "", Options{Key: "k"})
		o.Close()
		edit(t, dir, func(tx *bbolt.Tx) error {
			stale := keyEntry{key: entryKey("node2", "k"), until: 1}
			return store.EnsureBucket(tx, bucketMoreKeyTimes).Put(stale.timeKey(), nil)
		})
		o = node.open(t, dir, Config{noSync: true})
		time.Sleep(2 * clockCheckInterval)
		if again := put(t, o, "node2", "", Options{Key: "k"}); again != first || o.Stats().Keys != 1 {
			t.Errorf("the repeat of %v returned %v, want the same ID and Keys 1; stats = %+v", first, again, o.Stats())
		}
	})
}

func TestKeysAreRefusedAtTheirLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, dir, cfg := newNetwork().node("node1"), t.TempDir(), Config{noSync: true, maxKeyBytes: 10_000}
		o := node.open(t, dir, cfg)
		var ids []ID
		for range 100 {
			if id, err := keyedPut(o, "import", strconv.Itoa(len(ids))); err == nil {
				ids = append(ids, id)
			}
		}
		o.Close()

		o = node.open(t, dir, cfg)
		_, err := keyedPut(o, "import", "new")
		if full, ok := errors.AsType[*FullError](err); !ok || full.What != "keys" || full.Used < 8_800 || !strings.Contains(err.Error(), "idempotency keys") {
			t.Fatalf("Put with a new key = %v, want a FullError for keys", err)
		}
		for i, id := range ids {
			if again, err := keyedPut(o, "import", strconv.Itoa(i)); again != id || err != nil {
				t.Errorf("the repeat of %v returned %v, %v, want the same ID", id, again, err)
			}
		}
		if pending := o.Stats().Pending; pending != uint64(len(ids)) {
			t.Errorf("%d messages are stored, want %d", pending, len(ids))
		}
		put(t, o, "import", "without a key")
		for i := range 5 {
			put(t, o, "payments", "", Options{Key: strconv.Itoa(i)})
		}

		time.Sleep(keyRetention + 2*clockCheckInterval)
		put(t, o, "import", "", Options{Key: "new"})
	})
}

func TestExpiredKeysReturnTheirDiskSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true})
		addKeys(t, o, "node2", 5000)
		time.Sleep(keyRetention + time.Minute)
		if size := len(contentOf(t, o.store.Path())); size > shrinkGain {
			t.Errorf("the file of an idle outbox has %d bytes, want at most shrinkGain", size)
		}
	})
}
