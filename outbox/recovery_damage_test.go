package outbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox/internal/inbox"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// corrupt flips a bit in the last byte of the first occurrence of text in a file, or of every occurrence if all is
// set.
func corrupt(t testing.TB, path, text string, all bool) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	n := 0
	for from := 0; ; n++ {
		at := bytes.Index(b[from:], []byte(text))
		if at < 0 {
			break
		}
		at += from + len(text) - 1
		if _, err := f.WriteAt([]byte{b[at] ^ 0x40}, int64(at)); err != nil {
			t.Fatal(err)
		}
		if from = at + 1; !all {
			return
		}
	}
	if n == 0 {
		t.Fatalf("%q is not in the file", text)
	}
}

// Open turns a damaged record into a dead letter. The other messages are delivered in order.
func TestDamagedRecord(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, Config{})
	for i := range 5 {
		put(t, o, "node2", fmt.Sprint("message-", i))
	}
	o.Close()
	corrupt(t, filepath.Join(dir, fileName), "message-2", true)
	o = w.node("node1").open(t, dir, Config{})
	if s := o.Stats(); s.Damaged != 1 || s.Dead != 1 || s.Pending != 4 || s.Vanished != 0 {
		t.Errorf("stats = %+v, want Damaged 1, Dead 1, Pending 4 and Vanished 0", s)
	}
	wantDamaged(t, o, ID{"node2", 3})
	b := w.node("node2").inbox(t, t.TempDir(), journal)
	flush(t, o)
	wantEffects(t, b, "message-0", "message-1", "message-3", "message-4")
	if _, err := o.Retry(t.Context(), ID{"node2", 3}); !errors.As(err, new(*DamagedError)) {
		t.Errorf("Retry of a damaged record = %v, want a DamagedError", err)
	}
	if e, err := o.Remove(t.Context(), ID{"node2", 3}); err != nil || e.Reason != Damaged {
		t.Errorf("Remove = %+v, %v, want the reason Damaged", e, err)
	}
}

func wantDamaged(t *testing.T, o *Outbox, id ID) {
	t.Helper()
	e, err := o.Show(id)
	if !errors.As(err, new(*DamagedError)) || e.Reason != Damaged || !e.MaybeHandled || !strings.Contains(e.Text, "checksum") {
		t.Errorf("Show(%v) = %+v, %v, want Damaged with MaybeHandled and a checksum error", id, e, err)
	}
	if all, err := o.List("", ID{}, 100); err != nil || !slices.ContainsFunc(all, func(e Entry) bool { return e.ID == id && e.Reason == Damaged }) {
		t.Errorf("List = %+v, %v, want %v as Damaged", all, err, id)
	}
}

// A record that is damaged while the outbox is open is detected when it is sent.
func TestDamagedWhileOpen(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, Config{})
	for i := range 5 {
		put(t, o, "node2", fmt.Sprint("message-", i))
	}
	corrupt(t, filepath.Join(dir, fileName), "message-2", true)
	b := w.node("node2").inbox(t, t.TempDir(), journal)
	flush(t, o)
	wantEffects(t, b, "message-0", "message-1", "message-3", "message-4")
	wantDamaged(t, o, ID{"node2", 3})
}

func TestDamagedReceiverStateIsRebuilt(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	node2 := w.node("node2")
	o := w.node("node1").open(t, dir, Config{})
	b := node2.inbox(t, t.TempDir(), journal)
	put(t, o, "node2", "0")
	flush(t, o)
	node2.vanish()
	for i := range 3 {
		put(t, o, "node2", fmt.Sprint(i+1))
	}
	o.Close()
	edit(t, dir, func(tx *bbolt.Tx) error {
		v := bytes.Clone(tx.Bucket(bucketReceivers).Get([]byte("node2")))
		v[len(v)-10] ^= 1
		return tx.Bucket(bucketReceivers).Put([]byte("node2"), v)
	})
	o = w.node("node1").open(t, dir, Config{})
	if s := o.Stats(); s.Damaged == 0 || s.Pending != 3 {
		t.Errorf("stats = %+v, want nonzero Damaged and Pending 3", s)
	}
	node2.appear()
	flush(t, o)
	wantEffects(t, b, "0", "1", "2", "3")
}

// edit modifies the file of a closed Outbox.
func edit(t *testing.T, dir string, fn func(*bbolt.Tx) error) {
	t.Helper()
	s, err := store.Open(dir, fileName, false, wrapStoreError)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Update(fn); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestVanishedRecordsAreCounted(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, Config{})
	for i := range 3 {
		put(t, o, "node2", fmt.Sprint(i))
	}
	o.Close()
	edit(t, dir, func(tx *bbolt.Tx) error {
		return tx.Bucket(bucketQueues).Bucket([]byte("node2")).Delete(store.SeqKey(2))
	})
	o = w.node("node1").open(t, dir, Config{})
	if s := o.Stats(); s.Vanished != 1 || s.Damaged != 1 || s.Pending != 2 {
		t.Errorf("stats = %+v, want Vanished 1, Damaged 1 and Pending 2", s)
	}
	b := w.node("node2").inbox(t, "", journal)
	flush(t, o)
	wantEffects(t, b, "0", "2")
}

// If the file's structure is damaged, reachable records are delivered and those of the damaged page become dead
// letters. The old file is kept.
func TestSalvage(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, Config{})
	body := strings.Repeat("x", 1000)
	for i := range 40 {
		put(t, o, "node2", fmt.Sprintf("message-%02d %s", i, body))
	}
	put(t, o, "node3", "sound")
	o.Close()
	// Damage the header of every page that contains message 20, including free pages.
	path := filepath.Join(dir, fileName)
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	page := os.Getpagesize()
	for at := 0; at < len(b); at += page {
		if bytes.Contains(b[at:min(at+page, len(b))], []byte("message-20")) {
			copy(b[at+8:], "\xff\xff\xff\xff")
		}
	}
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	o = w.node("node1").open(t, dir, Config{})
	s := o.Stats()
	if s.Salvaged != 1 || s.Vanished != 0 || s.Dead == 0 || s.Dead > 8 || s.Pending+s.Dead != 41 {
		t.Errorf("stats = %+v, want Salvaged 1, Vanished 0, 1 to 8 Dead and 41 messages in total", s)
	}
	if kept, _ := filepath.Glob(path + ".damaged-*"); len(kept) != 1 {
		t.Errorf("kept files = %v, want one", kept)
	}
	in2, in3 := w.node("node2").inbox(t, "", journal), w.node("node3").inbox(t, "", journal)
	flush(t, o)
	got := effects(t, in2)
	if !slices.IsSorted(got) || uint64(len(got))+s.Dead != 40 || slices.ContainsFunc(got, func(e string) bool { return strings.HasPrefix(e, "message-20") }) {
		t.Errorf("%d effects and %d dead letters, want 40 in total, in order and without message 20", len(got), s.Dead)
	}
	wantEffects(t, in3, "sound")
}

// A file that is shorter than bbolt's initial pages is reported as damaged and left unchanged.
func TestFileWithoutPages(t *testing.T) {
	t.Parallel()
	r := newNetwork().node("node1")
	for _, size := range []int64{0, 1, 4096} {
		dir := t.TempDir()
		for _, name := range []string{fileName, inbox.FileName} {
			if err := os.WriteFile(filepath.Join(dir, name), make([]byte, size), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		_, err := open(dir, r, r, Config{})
		if !errors.As(err, new(*StoreError)) || !errors.As(err, new(*DamagedError)) {
			t.Errorf("outbox of %d bytes: got %v, want a StoreError and a DamagedError", size, err)
		}
		_, err = openInbox(dir, r, r, HandlerFunc(journal), InboxConfig{})
		if !errors.As(err, new(*StoreError)) || !errors.As(err, new(*DamagedError)) {
			t.Errorf("inbox of %d bytes: got %v, want a StoreError and a DamagedError", size, err)
		}
		for _, name := range []string{fileName, inbox.FileName} {
			if info, err := os.Stat(filepath.Join(dir, name)); err != nil || info.Size() != size {
				t.Errorf("%s had %d bytes and has changed: %v, %v", name, size, info, err)
			}
		}
	}
}

// After any single bit flip, Open and delivery terminate. Each message is delivered intact at most once, or else
// dead-lettered or counted. PARLEY_TEST_DURATION=10m sets the approximate duration, and PARLEY_TEST_SEED selects
// other bits.
func TestAnyByteDamaged(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	w := newNetwork()
	o := w.node("node1").open(t, dir, Config{noSync: true})
	put(t, o, "node2", "0")
	w.node("node2").inbox(t, "", journal)
	flush(t, o)
	w.node("node2").vanish()
	want := map[string]bool{"0": true}
	for i := range 30 {
		body := fmt.Sprintf("message-%d %s", i, strings.Repeat("y", 300))
		put(t, o, "node2", body, []Options{{}, {Attempts: 5}, {At: time.Now().Add(time.Hour)}}[i%3])
		want[body] = true
	}
	o.Close()
	sound, err := os.ReadFile(filepath.Join(dir, fileName))
	if err != nil {
		t.Fatal(err)
	}
	rounds := 60
	if long := testwait.Duration(0); long > 0 {
		rounds = int(long / (10 * time.Millisecond)) // a round takes about 10 ms
	}
	seed := testwait.Seed()
	random := rand.New(rand.NewPCG(seed, 0))
	refused, salvaged, damaged := 0, 0, 0
	for range rounds {
		b := slices.Clone(sound)
		at, bit := random.IntN(len(b)), byte(1)<<random.IntN(8)
		b[at] ^= bit
		where := fmt.Sprintf("seed %d, byte %d, bit %d", seed, at, bit)
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, fileName), b, 0o600); err != nil {
			t.Fatal(err)
		}
		w := newNetwork()
		o, err := open(dir, w.node("node1"), w.node("node1"), Config{Logger: silent, noSync: true})
		if err != nil {
			if !errors.As(err, new(*DamagedError)) && !errors.Is(err, ErrOtherNode) {
				t.Errorf("%s: Open = %v, want a DamagedError or ErrOtherNode", where, err)
			}
			refused++
			continue
		}
		in := w.node("node2").inbox(t, "", journal)
		ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
		err = o.Flush(ctx)
		cancel()
		if err != nil {
			t.Fatalf("%s: Flush: %v; receivers = %+v; outbox = %+v; inbox = %+v", where, err, o.Receivers(), o.Stats(), in.Stats())
		}
		s := o.Stats()
		seen := make(map[string]bool)
		for _, e := range effects(t, in) {
			if !want[e] || seen[e] {
				t.Errorf("%s: delivered the corrupt or duplicate message %.20q", where, e)
			}
			seen[e] = true
		}
		if uint64(len(seen))+s.Delayed+s.Dead+s.Vanished < 30 {
			t.Errorf("%s: %d delivered, stats = %+v, want all 30 accounted for", where, len(seen), s)
		}
		if s.Salvaged > 0 {
			salvaged++
		} else if s.Damaged > 0 {
			damaged++
		}
		o.Close()
		in.Close()
	}
	t.Logf("seed %d: of %d files %d were refused, %d salvaged, %d had damaged records", seed, rounds, refused, salvaged, damaged)
}

// While the disk is full, only Puts fail, and the outbox recovers automatically.
func TestCommitFails(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{})
	put(t, o, "node2", "1")
	o.store.SetCommit(func(*bbolt.Tx) error { return &os.PathError{Op: "write", Path: "x", Err: syscall.ENOSPC} })
	_, err := o.Put(t.Context(), "node2", "topic", []byte("2"), Options{})
	if !errors.Is(err, ErrDiskFull) || errors.Is(err, ErrUncertain) || !errors.As(err, new(*StoreError)) {
		t.Fatal(err)
	}
	b := w.node("node2").inbox(t, t.TempDir(), journal)
	o.store.SetCommit((*bbolt.Tx).Commit)
	put(t, o, "node2", "3")
	flush(t, o)
	wantEffects(t, b, "1", "3")

	// If the final sync fails, the message may be on disk, so Put returns ErrUncertain.
	o.store.SetCommit(func(tx *bbolt.Tx) error { return errors.Join(tx.Commit(), syscall.EIO) })
	_, err = o.Put(t.Context(), "node2", "topic", []byte("4"), Options{})
	if !errors.Is(err, ErrUncertain) || !errors.Is(err, syscall.EIO) {
		t.Fatal(err)
	}
	o.store.SetCommit((*bbolt.Tx).Commit)
	flush(t, o)
	wantEffects(t, b, "1", "3", "4")
	if s := o.Stats(); s.CommitsFailed == 0 || s.PendingBytes != 0 {
		t.Errorf("stats = %+v, want nonzero CommitsFailed and PendingBytes 0", s)
	}

	// While the inbox's disk is full, the handler has no effect. Afterwards the message takes effect once.
	b.impl.Store().SetCommit(func(*bbolt.Tx) error { return syscall.ENOSPC })
	put(t, o, "node2", "5")
	testwait.For(t, "commits fail", func() bool { return b.Stats().CommitsFailed > 1 })
	wantEffects(t, b, "1", "3", "4")
	b.impl.Store().SetCommit((*bbolt.Tx).Commit)
	flush(t, o)
	wantEffects(t, b, "1", "3", "4", "5")
}

// A Put that is cancelled while the disk is busy returns immediately, with ErrUncertain only if its commit has
// started.
func TestPutWhileDiskIsBusy(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{})
	busy, free := make(chan struct{}, 10), make(chan struct{})
	o.store.SetCommit(func(tx *bbolt.Tx) error {
		busy <- struct{}{}
		<-free
		return tx.Commit()
	})
	ctx, cancel := context.WithCancel(t.Context())
	results := make(chan error)
	putting := func(ctx context.Context, body string) {
		_, err := o.Put(ctx, "node2", "topic", []byte(body), Options{})
		results <- err
	}
	go putting(ctx, "being written")
	<-busy
	go putting(ctx, "waits")
	testwait.For(t, "it waits", func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		return len(o.ops) == 1
	})
	cancel()
	uncertain := 0
	for range 2 {
		err := <-results
		if !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
		if errors.Is(err, ErrUncertain) {
			uncertain++
		}
	}
	if uncertain != 1 {
		t.Errorf("%d Puts returned ErrUncertain, want 1", uncertain)
	}
	close(free)
	b := w.node("node2").inbox(t, "", journal)
	testwait.For(t, "what was being written is delivered", func() bool { return o.Stats().Delivered == 1 })
	wantEffects(t, b, "being written")
	if s := o.Stats(); s.PendingBytes != 0 {
		t.Errorf("stats = %+v, want PendingBytes 0", s)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.reserved != 0 {
		t.Errorf("%d bytes are still reserved", o.reserved)
	}
}

// This test fills a real 2 MB file system.
func TestDiskFull(t *testing.T) {
	dir := smallDisk(t, "2m")
	w := newNetwork()
	o := w.node("node1").open(t, filepath.Join(dir, "out"), Config{})
	var want []string
	body := strings.Repeat("z", 10_000)
	var err error
	for i := 0; err == nil && i < 1000; i++ {
		text := fmt.Sprintf("%03d %s", i, body)
		if _, err = o.Put(t.Context(), "node2", "topic", []byte(text), Options{}); err == nil {
			want = append(want, text)
		}
	}
	if !errors.Is(err, ErrDiskFull) || errors.Is(err, ErrUncertain) {
		t.Fatalf("after %d messages: got %v, want ErrDiskFull without ErrUncertain", len(want), err)
	}
	if len(want) < 20 {
		t.Fatalf("only %d messages before the disk was full", len(want))
	}
	b := w.node("node2").inbox(t, t.TempDir(), journal)
	flush(t, o)
	wantEffects(t, b, want...)
	put(t, o, "node2", "there is room again")
	flush(t, o)
	wantEffects(t, b, append(want, "there is room again")...)
	t.Logf("%d messages, and then %v", len(want), err)
}

func TestClockIgnoresSystemClockChanges(t *testing.T) {
	t.Parallel()
	began := time.Now()
	c, err := startClock(nil, began.Sub)
	if err != nil || c.now() == 0 {
		t.Fatalf("startClock = %v, %v, want a running clock", c, err)
	}
	at := c.now()
	const day = 24 * time.Hour
	for name, tt := range map[string]struct{ saved, opened, want time.Duration }{
		"nothing":                         {0, 0, 0},
		"a minute":                        {0, time.Minute, time.Minute},
		"set forward by a day while open": {day, day + time.Minute, time.Minute},
		"set back by a day while open":    {-day, -day + time.Minute, time.Minute},
		"set back by a day while closed":  {0, -day, 0}, // the downtime is unknown
	} {
		again, err := startClock(c.save(began.Add(tt.saved)), began.Add(tt.opened).Sub)
		if err != nil {
			t.Fatal(err)
		}
		if off := again.base.sub(at) - tt.want; off < 0 || off > testwait.Limit {
			t.Errorf("%s: the clock advanced by %v, want %v", name, again.base.sub(at), tt.want)
		}
	}
	saved := c.save(began)
	saved[8]++
	if _, err := startClock(saved, began.Sub); !errors.As(err, new(*DamagedError)) {
		t.Error(err)
	}
}

// If the stored clock is damaged, TTLs restart and no message is lost.
func TestDamagedClock(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, Config{})
	put(t, o, "node2", "1", Options{TTL: time.Hour})
	put(t, o, "node2", "2")
	o.Close()
	edit(t, dir, func(tx *bbolt.Tx) error { return tx.Bucket(store.MetaBucket).Put(keyClock, []byte("not a clock")) })
	o = w.node("node1").open(t, dir, Config{})
	if e, err := o.Show(ID{"node2", 1}); err != nil || e.Left < 59*time.Minute || e.Left > time.Hour {
		t.Errorf("Show = %+v, %v, want about an hour left", e, err)
	}
	b := w.node("node2").inbox(t, "", journal)
	flush(t, o)
	wantEffects(t, b, "1", "2")
}
