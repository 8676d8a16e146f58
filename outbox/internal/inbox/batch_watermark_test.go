package inbox

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"go.etcd.io/bbolt"
)

// sendBatch delivers items to b as the outbox of node from would. The first item has number 1.
func sendBatch(t *testing.T, b *Inbox, from string, stream wirefmt.OutboxStream, items ...wirefmt.OutboxItem) (wirefmt.OutboxReply, error) {
	t.Helper()
	batch := wirefmt.OutboxBatch{Stream: stream, First: 1, Items: items}
	body, err := batch.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	answer, err := b.Accept(t.Context(), from, body)
	if err != nil {
		return wirefmt.OutboxReply{}, err
	}
	reply, err := wirefmt.ParseOutboxReply(answer)
	if err != nil {
		t.Fatal(err)
	}
	return reply, nil
}

func message(body string) wirefmt.OutboxItem {
	return wirefmt.OutboxItem{Put: time.UnixMilli(1), Topic: "topic", Body: []byte(body)}
}

func openWithMaxStreams(t *testing.T, dir string, streams int) *Inbox {
	t.Helper()
	return new(fakeNode).open(t, dir, journal, Config{NoSync: true, maxStreams: streams})
}

// A sender that starts many streams cannot evict the streams of others or keep new senders out.
func TestOneSenderCannotEvictOthersStreams(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := openWithMaxStreams(t, dir, 2*maxSenderStreams)
	honest := newStream()
	if _, err := sendBatch(t, b, "honest", honest, message("1")); err != nil {
		t.Fatal(err)
	}
	var last wirefmt.OutboxStream
	for i := range 5 * maxSenderStreams {
		last = newStream()
		item := wirefmt.OutboxItem{Skip: 1, Reason: wirefmt.SkipGone}
		if i == 5*maxSenderStreams-1 {
			item = message("of mallory")
		}
		if _, err := sendBatch(t, b, "mallory", last, item); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 {
		for from, stream := range map[string]wirefmt.OutboxStream{"honest": honest, "mallory": last} {
			if _, err := sendBatch(t, b, from, stream, message(map[string]string{"honest": "1", "mallory": "of mallory"}[from])); err != nil {
				t.Error(err)
			}
		}
		if s := b.Stats(); s.Streams != 1+maxSenderStreams {
			t.Errorf("stats = %+v, want Streams %d", s, 1+maxSenderStreams)
		}
		b.Close()
		b = openWithMaxStreams(t, dir, 2*maxSenderStreams)
	}
	if _, err := sendBatch(t, b, "new", newStream(), message("2")); err != nil {
		t.Error(err)
	}
	wantEffects(t, b, "1", "of mallory", "2")
}

// When the stream table is full, only the streams that have been idle longest are evicted.
func TestIdleStreamsAreEvicted(t *testing.T) {
	t.Parallel()
	const maxStreams = 32
	dir := t.TempDir()
	b := openWithMaxStreams(t, dir, maxStreams)
	var streams []wirefmt.OutboxStream
	for i := range maxStreams {
		streams = append(streams, newStream())
		if _, err := sendBatch(t, b, fmt.Sprint("node", i), streams[i], message("x")); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := sendBatch(t, b, "new", newStream(), message("new")); err == nil {
		t.Error("a stream in use was evicted")
	}
	b.Close()

	s, err := store.Open(dir, FileName, false, unwrapped)
	if err != nil {
		t.Fatal(err)
	}
	_, err = s.Update(func(tx *bbolt.Tx) error {
		for i, quiet := range []time.Duration{3 * streamRetention, 5 * streamRetention, 4 * streamRetention, 2 * streamRetention} {
			key := watermarkKey(fmt.Sprint("node", i), streams[i])
			m, err := decodeWatermark(key, tx.Bucket(bucketWatermarks).Get([]byte(key)))
			if err != nil {
				return err
			}
			m.used = time.Now().Add(-quiet)
			if err := tx.Bucket(bucketWatermarks).Put([]byte(key), m.encode(key)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	s.Close()

	b = openWithMaxStreams(t, dir, maxStreams)
	if _, err := sendBatch(t, b, "new", newStream(), message("new")); err != nil {
		t.Fatal(err)
	}
	if s := b.Stats(); s.Forgotten != maxStreams/16 || s.Streams != maxStreams-maxStreams/16+1 {
		t.Errorf("stats = %+v, want Forgotten 2 and Streams 31", s)
	}
	for i, forgotten := range []bool{false, true, true, false} {
		before := b.Stats().Duplicates
		if _, err := sendBatch(t, b, fmt.Sprint("node", i), streams[i], message("x")); !forgotten && err != nil {
			t.Error(err)
		}
		if known := b.Stats().Duplicates > before; known == forgotten {
			t.Errorf("the stream of node%d: known = %v, want %v", i, known, !forgotten)
		}
	}
}

func TestStreamIsEvictedOnlyAfterAnHourAndAtMostOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, journal, Config{maxStreams: 1})
		batch := batchAt(1, message(""))
		r.send("old", batch)
		for _, sleep := range []time.Duration{time.Hour, time.Minute - 1} {
			time.Sleep(sleep)
			wantRejection(t, r.send("new", batch), wirefmt.StatusBusy)
		}
		time.Sleep(time.Nanosecond)
		wantReply(t, r.send("new", batch), wirefmt.OutboxTaken, 1)
		wantEqual(t, "streams", r.Stats().Streams, 1)
	})
}
