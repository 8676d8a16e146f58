package outbox

import (
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

// wantReused puts a message with the key "k", and expects a refusal that contains fate.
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
		t.Errorf("a retry with headers and a time to live: %v, %v", again, err)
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
		t.Fatal(retried, err)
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

// A caller that repeats a Put must not hear that its message is not stored, when it is.
func TestKeyIsKnownWithoutRoom(t *testing.T) {
	body := strings.Repeat("x", 60_000)
	check := func(t *testing.T, o *Outbox, first ID) {
		if again, err := o.Put(t.Context(), "node2", "topic", []byte(body), Options{Key: "k"}); again != first || err != nil {
			t.Errorf("the repeat: %v, %v", again, err)
		}
		wantReused(t, o, "node2", "topic", body+"y", "node2/1, which is waiting")
	}
	t.Run("in the outbox", func(t *testing.T) {
		o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true, MaxBytes: 100_000, MaxMessage: 70_000})
		check(t, o, put(t, o, "node2", body, Options{Key: "k"}))
		if _, err := o.Put(t.Context(), "node2", "topic", []byte(body), Options{Key: "new"}); !errors.As(err, new(*FullError)) {
			t.Errorf("a new message: %v", err)
		}
	})
	// A repeat needs no room, but the Puts that share its commit do.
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
