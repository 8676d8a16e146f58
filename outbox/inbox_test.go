package outbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox/internal/inbox"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"go.etcd.io/bbolt"
)

// A Tx sees its own writes, those of earlier messages in the same commit, and committed data. A handler error rolls
// its writes back.
func TestTx(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{MaxBackoff: time.Millisecond})
	fail := true
	b := w.node("node2").inbox(t, t.TempDir(), func(_ context.Context, tx *Tx, m Message) error {
		switch string(m.Body) {
		case "write":
			tx.Put("b", []byte("k2"), []byte("committed"))
			tx.Put("b", []byte("k1"), []byte("committed"))
			tx.Put("b", []byte("k4"), nil)
			tx.Put("other", []byte("k3"), []byte("x"))
		case "fail":
			tx.Put("b", []byte("k9"), []byte("no"))
			tx.Delete("b", []byte("k1"))
			if fail {
				fail = false
				return errors.New("once")
			}
			if tx.Get("b", []byte("k1")) != nil || string(tx.Get("b", []byte("k9"))) != "no" {
				t.Error("the Tx does not see its own writes")
			}
			tx.Put("b", []byte("k0"), []byte("new"))
			tx.Put("b", []byte("k2"), []byte("changed"))
			var got []string
			for k, v := range tx.Range("b", []byte("k")) {
				got = append(got, string(k)+"="+string(v))
			}
			if want := []string{"k0=new", "k2=changed", "k4=", "k9=no"}; !slices.Equal(got, want) {
				t.Errorf("Range = %q, want %q", got, want)
			}
			for k := range tx.Range("b", []byte("k2")) {
				if string(k) != "k2" {
					t.Errorf("Range with prefix k2 returned %q", k)
				}
				break
			}
			if v := tx.Get("b", []byte("k4")); v == nil || len(v) != 0 {
				t.Errorf("Get of an empty value = %v, want an empty non-nil slice", v)
			}
			for _, err := range []error{tx.Put("", []byte("k"), nil), tx.Put("b", nil, nil), tx.Put("\x00marks", []byte("k"), nil),
				tx.Put("b", make([]byte, 40<<10), nil), tx.Put("b", []byte("k"), make([]byte, 16<<20+1))} {
				if err == nil {
					t.Error("Put accepted an invalid bucket, key or value")
				}
			}
		}
		return nil
	})
	put(t, o, "node2", "write")
	put(t, o, "node2", "fail")
	flush(t, o)
	var kept *Tx
	err := b.View(func(tx *Tx) error {
		var got []string
		for k, v := range tx.Range("b", nil) {
			got = append(got, string(k)+"="+string(v))
		}
		if want := []string{"k0=new", "k2=changed", "k4=", "k9=no"}; !slices.Equal(got, want) {
			t.Errorf("committed data = %q, want %q", got, want)
		}
		if string(tx.Get("other", []byte("k3"))) != "x" || tx.Get("none", []byte("k")) != nil {
			t.Error("buckets are mixed up")
		}
		if err := tx.Put("b", []byte("k"), nil); !errors.Is(err, ErrReadOnly) {
			t.Error(err)
		}
		kept = tx
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := kept.Put("b", []byte("k"), nil); !errors.Is(err, ErrTxOver) || kept.Get("other", []byte("k3")) != nil {
		t.Errorf("the Tx is usable after View returned: Put = %v, want ErrTxOver", err)
	}
}

func TestUpdate(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	b := w.node("node2").inbox(t, dir, journal)
	ctx := t.Context()
	if err := b.Update(ctx, func(tx *Tx) error { return tx.Put("b", []byte("k"), []byte("v")) }); err != nil {
		t.Fatal(err)
	}
	no := errors.New("no")
	if err := b.Update(ctx, func(tx *Tx) error { return errors.Join(tx.Delete("b", []byte("k")), no) }); !errors.Is(err, no) {
		t.Fatal(err)
	}
	if err := b.Update(ctx, func(*Tx) error { panic("no") }); err == nil || !strings.Contains(err.Error(), "panicked") {
		t.Error(err)
	}
	if err := b.Update(ctx, func(*Tx) error { runtime.Goexit(); return nil }); err == nil {
		t.Error("Update returned nil after runtime.Goexit")
	}
	over, cancel := context.WithCancel(ctx)
	cancel()
	if err := b.Update(over, func(*Tx) error { return nil }); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	if err := b.Update(ctx, func(*Tx) error { return nil }); !errors.Is(err, ErrClosed) {
		t.Error(err)
	}
	if err := b.View(func(*Tx) error { return nil }); !errors.Is(err, ErrClosed) {
		t.Error(err)
	}
	b = w.node("node2").inbox(t, dir, journal)
	if err := b.View(func(tx *Tx) error {
		if string(tx.Get("b", []byte("k"))) != "v" {
			t.Error("the value is missing after a restart")
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}

// Close cancels a running handler, and its message is redelivered to the next Inbox.
func TestInboxCloseCancelsHandler(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, t.TempDir(), Config{MaxAttempts: 1})
	at := make(chan struct{})
	b := w.node("node2").inbox(t, dir, func(ctx context.Context, _ *Tx, _ Message) error {
		close(at)
		<-ctx.Done()
		return ctx.Err()
	})
	put(t, o, "node2", "1")
	<-at
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	b = w.node("node2").inbox(t, dir, journal)
	flush(t, o)
	wantEffects(t, b, "1")
	if s := o.Stats(); s.Failures != 0 || s.Dead != 0 {
		t.Errorf("being closed counts as a failure: %+v", s)
	}
	if err := errors.Join(b.Close(), b.Close()); err != nil {
		t.Error(err)
	}
}

func TestHandleTimeout(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{MaxAttempts: 1})
	node2 := w.node("node2")
	b, err := openInbox("", node2, node2, HandlerFunc(func(ctx context.Context, _ *Tx, _ Message) error {
		<-ctx.Done()
		return context.Cause(ctx)
	}), InboxConfig{HandleTimeout: time.Millisecond, Logger: silent})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	node2.appear()
	id := put(t, o, "node2", "1")
	flush(t, o)
	if e, err := o.Show(id); err != nil || e.Reason != Failed || !strings.Contains(e.Text, "1ms (InboxConfig.HandleTimeout)") {
		t.Errorf("got %+v, %v, want Failed with a Text that names HandleTimeout", e, err)
	}
}

func TestSecondInboxIsRejected(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	node2 := w.node("node2")
	b := node2.inbox(t, "", journal)
	if _, err := openInbox("", node2, node2, HandlerFunc(journal), InboxConfig{Logger: silent}); err == nil {
		t.Error("a second OpenInbox succeeded")
	}
	o := w.node("node1").open(t, t.TempDir(), Config{})
	put(t, o, "node2", "1")
	flush(t, o)
	wantEffects(t, b, "1")
}

func TestEmptyInboxGetsOnlyUnacknowledgedMessages(t *testing.T) {
	t.Parallel()
	w, outDir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, outDir, Config{})
	b := w.node("node2").inbox(t, t.TempDir(), journal)
	put(t, o, "node2", "1")
	put(t, o, "node2", "2")
	flush(t, o)
	b.Close()
	put(t, o, "node2", "3")
	b = w.node("node2").inbox(t, t.TempDir(), journal)
	flush(t, o)
	wantEffects(t, b, "3")
	if s := o.Stats(); s.Missed != 0 || s.Diverged != 0 || s.Delivered != 3 {
		t.Errorf("stats = %+v, want Missed 0, Diverged 0 and Delivered 3", s)
	}

	// The sender stops after learning that the inbox is new, but before its next request arrives. No message may count
	// as missed.
	b.Close()
	put(t, o, "node2", "4")
	requests := make(chan int, 100)
	w.change(func() {
		w.fault = func(n int) (bool, bool) {
			requests <- n
			return len(requests) > 1, false
		}
	})
	b = w.node("node2").inbox(t, t.TempDir(), journal)
	testwait.For(t, "the sender's second request", func() bool { return len(requests) > 1 })
	o.Close()
	w.change(func() { w.fault = nil })
	o = w.node("node1").open(t, outDir, Config{})
	flush(t, o)
	wantEffects(t, b, "4")
	if s := o.Stats(); s.Missed != 0 || b.Stats().Missed != 0 {
		t.Errorf("outbox stats = %+v, inbox stats = %+v, want Missed 0 in both", s, b.Stats())
	}
}

// If an Inbox is restored from an older copy, both sides count the acknowledged messages that were lost. Later
// messages are delivered in order.
func TestInboxRestoredFromOlderCopy(t *testing.T) {
	t.Parallel()
	w, dir, older := newNetwork(), t.TempDir(), t.TempDir()
	o := w.node("node1").open(t, t.TempDir(), Config{})
	b := w.node("node2").inbox(t, dir, journal)
	put(t, o, "node2", "1")
	flush(t, o)
	b.Close()
	copyFile(t, filepath.Join(dir, inbox.FileName), filepath.Join(older, inbox.FileName))
	b = w.node("node2").inbox(t, dir, journal)
	put(t, o, "node2", "2")
	put(t, o, "node2", "3")
	flush(t, o)
	b.Close()
	b = w.node("node2").inbox(t, older, journal)
	put(t, o, "node2", "4")
	flush(t, o)
	wantEffects(t, b, "1", "4")
	if s := o.Stats(); s.Missed != 2 {
		t.Errorf("outbox stats = %+v, want Missed 2", s)
	}
	if s := b.Stats(); s.Missed != 2 {
		t.Errorf("inbox stats = %+v, want Missed 2", s)
	}
}

// If an Outbox is restored from an older copy, new messages are still delivered.
func TestOutboxRestoredFromOlderCopy(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"fewer", "as many", "more"} {
		t.Run(name, func(t *testing.T) {
			w, dir, older := newNetwork(), t.TempDir(), t.TempDir()
			node1, node2 := w.node("node1"), w.node("node2")
			b := node2.inbox(t, t.TempDir(), journal)
			o := node1.open(t, dir, Config{})
			put(t, o, "node2", "1")
			flush(t, o)
			o.Close()
			copyFile(t, filepath.Join(dir, fileName), filepath.Join(older, fileName))
			o = node1.open(t, dir, Config{})
			put(t, o, "node2", "2")
			put(t, o, "node2", "3")
			flush(t, o)
			o.Close()
			node2.vanish()
			o = node1.open(t, older, Config{})
			want := []string{"1", "2", "3"}
			for i := range map[string]int{"fewer": 1, "as many": 2, "more": 4}[name] {
				body := fmt.Sprint("new-", i)
				put(t, o, "node2", body)
				want = append(want, body)
			}
			node2.appear()
			flush(t, o)
			wantEffects(t, b, want...)
			if s := o.Stats(); s.Diverged != 1 || s.Missed != 0 {
				t.Errorf("stats = %+v, want Diverged 1 and Missed 0", s)
			}
		})
	}
}

// If the inbox's watermark is damaged, the sender starts a new stream, which replaces the watermark.
func TestDamagedWatermark(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, t.TempDir(), Config{})
	other := w.node("node3").open(t, t.TempDir(), Config{})
	b := w.node("node2").inbox(t, dir, journal)
	put(t, o, "node2", "1")
	flush(t, o)
	b.Close()
	s, err := store.Open(dir, inbox.FileName, true, wrapStoreError)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Update(func(tx *bbolt.Tx) error {
		k, v := tx.Bucket([]byte("marks")).Cursor().First()
		v = bytes.Clone(v)
		v[len(v)-1] ^= 1
		return tx.Bucket([]byte("marks")).Put(bytes.Clone(k), v)
	}); err != nil {
		t.Fatal(err)
	}
	s.Close()
	b = w.node("node2").inbox(t, dir, journal)
	put(t, o, "node2", "2")
	put(t, other, "node2", "of another")
	flush(t, other)
	flush(t, o)
	if got := slices.Sorted(slices.Values(effects(t, b))); !slices.Equal(got, []string{"1", "2", "of another"}) {
		t.Errorf("effects = %q, want each of the three messages once", got)
	}
	if s := b.Stats(); s.Damaged != 1 || s.Streams != 2 || s.Missed+o.Stats().Missed != 0 {
		t.Errorf("inbox stats = %+v, outbox stats = %+v, want Damaged 1, Streams 2 and Missed 0", s, o.Stats())
	}
	b.Close()
	b = w.node("node2").inbox(t, dir, journal)
	if s := b.Stats(); s.Damaged != 0 {
		t.Errorf("the damaged mark is still there: %+v", s)
	}
	if n, err := b.Forget(t.Context(), "node1"); n != 1 || err != nil {
		t.Errorf("Forget = %d, %v, want 1, nil", n, err)
	}
}

// A damaged file is rejected rather than replaced, because only the operator can decide what to do with it.
func TestDamagedInbox(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, inbox.FileName), bytes.Repeat([]byte("not a database "), 2000), 0o600); err != nil {
		t.Fatal(err)
	}
	node := newNetwork().node("node2")
	if _, err := openInbox(dir, node, node, HandlerFunc(journal), InboxConfig{Logger: silent}); !errors.As(err, new(*DamagedError)) {
		t.Error(err)
	}
	if err := os.Rename(filepath.Join(dir, inbox.FileName), filepath.Join(dir, fileName)); err != nil {
		t.Fatal(err)
	}
	if _, err := open(dir, node, node, Config{Logger: silent}); !errors.As(err, new(*DamagedError)) {
		t.Error(err)
	}
}

// A handler sees the message's metadata and may modify its body.
func TestMessage(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{})
	var ids []string
	var calls atomic.Int64
	w.node("node2").inbox(t, "", func(_ context.Context, _ *Tx, m Message) error {
		ids = append(ids, m.ID)
		if m.From != "node1" || m.Topic != "topic" || m.Key != "key" || m.Seq != 1 || time.Since(m.Put) > time.Hour || string(m.Body) != "body" {
			t.Errorf("got %+v, want the fields that were put", m)
		}
		m.Body[0] = 'x'
		if calls.Add(1) == 1 {
			return errors.New("once more")
		}
		return nil
	})
	put(t, o, "node2", "body", Options{Key: "key"})
	flush(t, o)
	if len(ids) != 2 || ids[0] != ids[1] || !strings.HasPrefix(ids[0], "node1/") {
		t.Errorf("IDs = %q, want the same node1/ ID twice", ids)
	}
}

func TestVolatileInboxLeavesNoFiles(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	b := newNetwork().node("node2").inbox(t, "", journal)
	if found, _ := filepath.Glob(filepath.Join(os.TempDir(), "parley-inbox-*")); len(found) != 0 && runtime.GOOS != "windows" {
		t.Errorf("a killed process would leave %v behind", found)
	}
	b.Close()
	if found, _ := filepath.Glob(filepath.Join(os.TempDir(), "parley-inbox-*")); len(found) != 0 {
		t.Errorf("files left after Close: %v", found)
	}
}

// A sender that the policy rejects creates no state at the inbox, and its log lines are rate-limited. Its messages
// become dead letters, and delivery resumes once the policy allows the sender.
func TestForbiddenSender(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	w.policy = func(string, string) bool { return false }
	o := w.node("node1").open(t, t.TempDir(), Config{MaxAttempts: 2, MaxBackoff: time.Millisecond})
	node2 := w.node("node2")
	var log bytes.Buffer
	b, err := openInbox(t.TempDir(), node2, node2, HandlerFunc(journal), InboxConfig{noSync: true, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	items := make([]wirefmt.OutboxItem, wirefmt.MaxOutboxItems)
	for i := range items {
		items[i] = wirefmt.OutboxItem{Skip: 1, Reason: wirefmt.SkipLost}
	}
	for range 10 {
		if _, err := sendBatch(t, b, "mallory", newStream(), items...); err != nil {
			t.Fatal(err)
		}
	}
	node2.appear()
	for _, body := range []string{"1", "2", "3"} {
		put(t, o, "node2", body)
	}
	flush(t, o)
	if s := o.Stats(); s.Failed != 3 || s.Missed != 0 || s.Diverged != 0 {
		t.Errorf("stats = %+v, want Failed 3, Missed 0 and Diverged 0", s)
	}
	if s := b.Stats(); s.Streams != 0 || s.Commits != 0 || s.Forbidden != 6 {
		t.Errorf("stats = %+v, want Streams 0, Commits 0 and Forbidden 6", s)
	}
	w.change(func() { w.policy = nil })
	put(t, o, "node2", "4")
	flush(t, o)
	wantEffects(t, b, "4")
	if s := o.Stats(); s.Missed != 0 || s.Delivered != 1 {
		t.Errorf("stats = %+v, want Missed 0 and Delivered 1", s)
	}
	b.Close()
	if n := strings.Count(log.String(), "acknowledged are missing"); n > 100 {
		t.Errorf("the log has %d lines for %d messages, want at most 100", n, 10*len(items))
	}
}

// sendBatch delivers items to b as the outbox of node from would. The first item has number 1.
func sendBatch(t *testing.T, b *Inbox, from string, stream wirefmt.OutboxStream, items ...wirefmt.OutboxItem) (wirefmt.OutboxReply, error) {
	t.Helper()
	batch := wirefmt.OutboxBatch{Stream: stream, First: 1, Items: items}
	body, err := batch.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	answer, err := b.impl.Accept(t.Context(), from, body)
	if err != nil {
		return wirefmt.OutboxReply{}, err
	}
	reply, err := wirefmt.ParseOutboxReply(answer)
	if err != nil {
		t.Fatal(err)
	}
	return reply, nil
}

func TestOpenInboxChecksItsArguments(t *testing.T) {
	node2 := newNetwork().node("node2")
	if _, err := openInbox("", node2, node2, nil, InboxConfig{}); err == nil {
		t.Error("OpenInbox accepted a nil handler")
	}
	for _, cfg := range []InboxConfig{{MaxWaiting: -1}} {
		if _, err := openInbox("", node2, node2, HandlerFunc(journal), cfg); err == nil {
			t.Errorf("%+v is accepted", cfg)
		}
	}
}

// Package inbox has its own error types, which must not reach callers.
func TestDamagedInboxValueHasPublicErrorTypes(t *testing.T) {
	t.Parallel()
	node, dir := newNetwork().node("node2"), t.TempDir()
	node.inbox(t, dir, journal).Close()
	s, err := store.Open(dir, inbox.FileName, false, wrapStoreError)
	if err != nil {
		t.Fatal(err)
	}
	_, err = s.Update(func(tx *bbolt.Tx) error { return tx.Bucket(store.MetaBucket).Put([]byte("inbox"), []byte("bad")) })
	if err := errors.Join(err, s.Close()); err != nil {
		t.Fatal(err)
	}
	_, err = openInbox(dir, node, node, HandlerFunc(journal), InboxConfig{Logger: silent})
	damage, ok := errors.AsType[*DamagedError](err)
	if !ok || *damage != (DamagedError{"number of the inbox", "it has 3 bytes"}) || !errors.As(err, new(*StoreError)) {
		t.Errorf("got %v, want a DamagedError for the inbox number and a StoreError", err)
	}
}

func TestTemporaryInboxAcknowledgesNoWrites(t *testing.T) {
	w := newNetwork()
	node2 := w.node("node2")
	b, err := openInbox("", node2, node2, HandlerFunc(func(_ context.Context, tx *Tx, m Message) error {
		if tx.Get("b", m.Body) == nil && string(m.Body) == "write" {
			_ = tx.Put("b", m.Body, nil)
		}
		return nil
	}), InboxConfig{Logger: silent})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	node2.appear()
	o := w.node("node1").open(t, t.TempDir(), forJobs)
	write, read := put(t, o, "node2", "write", Options{Attempts: 1}), put(t, o, "node2", "read")
	flush(t, o)
	wantJob(t, o, read, JobDone)
	if j := wantJob(t, o, write, JobFailed); !strings.Contains(j.Text, "DataDir") {
		t.Errorf("got %+v, want the remedy", j)
	}
	if err := b.Update(t.Context(), func(tx *Tx) error { return tx.Delete("b", []byte("k")) }); err == nil {
		t.Error("Update succeeded, want an error")
	}
}
