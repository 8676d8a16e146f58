package outbox

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// offers brings a batch of a stream to b, as an outbox of that node does. The numbers of the
// items begin with 1.
func offers(t *testing.T, b *Inbox, from string, stream codec.OutboxStream, items ...codec.OutboxItem) (codec.OutboxReply, error) {
	t.Helper()
	batch := codec.OutboxBatch{Stream: stream, First: 1, Items: items}
	body, err := batch.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	answer, err := b.accept(t.Context(), from, body)
	if err != nil {
		return codec.OutboxReply{}, err
	}
	reply, err := codec.ParseOutboxReply(answer)
	if err != nil {
		t.Fatal(err)
	}
	return reply, nil
}

func message(body string) codec.OutboxItem {
	return codec.OutboxItem{Put: time.UnixMilli(1), Topic: "topic", Body: []byte(body)}
}

// small opens an Inbox that knows so many streams.
func small(t *testing.T, dir string, streams int) *Inbox {
	t.Helper()
	node := newNetwork().node("node2")
	b, err := OpenInbox(dir, node, node, HandlerFunc(journal), InboxConfig{Logger: silent, noSync: true, maxStreams: streams})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

// However many streams a member begins, it takes no place of others: neither who is new
// is refused, nor is what somebody sent before forgotten.
func TestStreamsOfOneSender(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := small(t, dir, 2*maxSenderStreams)
	honest := newStream()
	if _, err := offers(t, b, "honest", honest, message("1")); err != nil {
		t.Fatal(err)
	}
	var last codec.OutboxStream
	for i := range 5 * maxSenderStreams {
		last = newStream()
		item := codec.OutboxItem{Skip: 1, Reason: codec.SkipGone}
		if i == 5*maxSenderStreams-1 {
			item = message("of mallory")
		}
		if _, err := offers(t, b, "mallory", last, item); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 {
		for from, stream := range map[string]codec.OutboxStream{"honest": honest, "mallory": last} {
			if _, err := offers(t, b, from, stream, message(map[string]string{"honest": "1", "mallory": "of mallory"}[from])); err != nil {
				t.Error(err)
			}
		}
		if s := b.Stats(); s.Streams != 1+maxSenderStreams {
			t.Errorf("%+v", s)
		}
		b.Close()
		b = small(t, dir, 2*maxSenderStreams)
	}
	if _, err := offers(t, b, "new", newStream(), message("2")); err != nil {
		t.Error(err)
	}
	wantEffects(t, b, "1", "of mallory", "2")
}

// When all places are taken, those streams are forgotten that nobody has used for long, and no
// other ones.
func TestQuietStreamsGiveWay(t *testing.T) {
	t.Parallel()
	const places = 32
	dir := t.TempDir()
	b := small(t, dir, places)
	var streams []codec.OutboxStream
	for i := range places {
		streams = append(streams, newStream())
		if _, err := offers(t, b, fmt.Sprint("node", i), streams[i], message("x")); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := offers(t, b, "new", newStream(), message("new")); err == nil {
		t.Error("a stream was forgotten that was in use")
	}
	b.Close()

	s, err := store.Open(dir, inboxFileName, false, wrapStoreError)
	if err != nil {
		t.Fatal(err)
	}
	_, err = s.Update(func(tx *bbolt.Tx) error {
		for i, quiet := range []time.Duration{3 * streamMemory, 5 * streamMemory, 4 * streamMemory, 2 * streamMemory} {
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

	b = small(t, dir, places)
	if _, err := offers(t, b, "new", newStream(), message("new")); err != nil {
		t.Fatal(err)
	}
	if s := b.Stats(); s.Forgotten != places/16 || s.Streams != places-places/16+1 {
		t.Errorf("%+v", s)
	}
	for i, forgotten := range []bool{false, true, true, false} {
		before := b.Stats().Duplicates
		if _, err := offers(t, b, fmt.Sprint("node", i), streams[i], message("x")); !forgotten && err != nil {
			t.Error(err)
		}
		if known := b.Stats().Duplicates > before; known == forgotten {
			t.Errorf("the stream of node%d is known: %v", i, known)
		}
	}
}

// A node that may send nothing leaves no trace, and a line in the log now and then. Its own
// outbox gets rid of what it holds all the same, and goes on when it is allowed to.
func TestForbiddenSender(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	w.policy = func(string, string) bool { return false }
	o := w.node("node1").open(t, t.TempDir(), Config{MaxAttempts: 2, MaxBackoff: time.Millisecond})
	node2 := w.node("node2")
	var log bytes.Buffer
	b, err := OpenInbox("", node2, node2, HandlerFunc(journal), InboxConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	items := make([]codec.OutboxItem, codec.MaxOutboxItems)
	for i := range items {
		items[i] = codec.OutboxItem{Skip: 1, Reason: codec.SkipLost}
	}
	for range 10 {
		if _, err := offers(t, b, "mallory", newStream(), items...); err != nil {
			t.Fatal(err)
		}
	}
	node2.appear()
	for _, body := range []string{"1", "2", "3"} {
		put(t, o, "node2", body)
	}
	flush(t, o)
	if s := o.Stats(); s.Failed != 3 || s.Missed != 0 || s.Diverged != 0 {
		t.Errorf("%+v", s)
	}
	if s := b.Stats(); s.Streams != 0 || s.Commits != 0 || s.Forbidden != 6 {
		t.Errorf("%+v", s)
	}
	w.change(func() { w.policy = nil })
	put(t, o, "node2", "4")
	flush(t, o)
	wantEffects(t, b, "4")
	if s := o.Stats(); s.Missed != 0 || s.Delivered != 1 {
		t.Errorf("%+v", s)
	}
	b.Close()
	if n := strings.Count(log.String(), "acknowledged are missing"); n > 100 {
		t.Errorf("the log has %d lines for %d messages", n, 10*len(items))
	}
}
