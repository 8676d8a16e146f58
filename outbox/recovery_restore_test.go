package outbox

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox/internal/inbox"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

func restoreFile(t *testing.T, path string, content []byte) {
	t.Helper()
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestRandomRestores restores the sender or the receiver from any earlier backup, even one whose state a later restore
// has discarded. Simulated time starts in 2000, which counts as an unset clock, so half of the runs skip ahead.
func TestRandomRestores(t *testing.T) {
	testwait.Heavy(t)
	for run := range testwait.Size(12, 400) {
		synctest.Test(t, func(t *testing.T) {
			if run%2 == 0 {
				time.Sleep(30 * 365 * 24 * time.Hour)
			}
			testRandomRestores(t, fmt.Sprint("restores ", run))
		})
	}
}

func testRandomRestores(t *testing.T, name string) {
	random, w := testwait.Rand(name), newNetwork()
	outPath, inPath := filepath.Join(t.TempDir(), fileName), filepath.Join(t.TempDir(), inbox.FileName)
	var (
		o        *Outbox
		b        *Inbox
		mu       sync.Mutex
		bodyOf   = make(map[string]string) // by Message.ID
		handled  = make(map[string]bool)
		issued   = make(map[ID]string)
		newJobs  []ID // since the sender was last restored
		outboxes [][]byte
		inboxes  [][]byte
	)
	handler := func(_ context.Context, tx *Tx, m Message) error {
		mu.Lock()
		defer mu.Unlock()
		if other, seen := bodyOf[m.ID]; seen && other != string(m.Body) {
			t.Errorf("%s: the handler got %s for %s and %s", name, m.ID, other, m.Body)
		}
		bodyOf[m.ID], handled[string(m.Body)] = string(m.Body), true
		tx.SetResult(m.Body)
		return nil
	}
	sender, receiver := w.node("node1"), w.node("node2")
	open := func() {
		var err error
		if b, err = openInbox(filepath.Dir(inPath), receiver, receiver, HandlerFunc(handler), InboxConfig{Logger: silent, noSync: true}); err != nil {
			t.Fatal(err)
		}
		o = sender.open(t, filepath.Dir(outPath), Config{noSync: true})
	}
	closeBoth := func() {
		receiver.vanish()
		o.Close()
		b.Close()
	}
	deliver := func() {
		receiver.appear()
		flush(t, o)
		for _, id := range newJobs {
			if j, err := o.Job(id); j.State != JobDone || j.WantsResult && j.Result == nil {
				t.Errorf("%s: the new job %v is %s with the result %q: %v %s", name, id, j.State, j.Result, err, j.Text)
			}
		}
		mu.Lock()
		defer mu.Unlock()
		for id, body := range issued {
			if j, _ := o.Job(id); j.State == JobDone && (!handled[body] || j.Result != nil && string(j.Result) != body) {
				t.Errorf("%s: %v (%s) is done with the result %q; handled: %v", name, id, body, j.Result, handled[body])
			}
		}
	}
	open()
	defer closeBoth()
	for range 14 {
		for range random.IntN(4) {
			body := fmt.Sprintf("job %d %s", len(issued), strings.Repeat(".", random.IntN(2)*2000))
			putEither := put
			if random.IntN(2) == 0 {
				putEither = putUnique
			}
			id := putEither(t, o, "node2", body, Options{Result: random.IntN(3) == 0})
			if other, seen := issued[id]; seen {
				t.Fatalf("%s: %v is issued for %.9s and %.9s", name, id, other, body)
			}
			issued[id], newJobs = body, append(newJobs, id)
		}
		if random.IntN(2) == 0 {
			deliver()
		}
		closeBoth()
		time.Sleep([]time.Duration{time.Millisecond, time.Minute}[random.IntN(2)])
		outboxes, inboxes = append(outboxes, contentOf(t, outPath)), append(inboxes, contentOf(t, inPath))
		if random.IntN(3) == 0 {
			restoreFile(t, outPath, outboxes[random.IntN(len(outboxes))])
			newJobs = nil
		}
		if random.IntN(3) == 0 {
			restoreFile(t, inPath, inboxes[random.IntN(len(inboxes))])
		}
		open()
	}
	deliver()
}

// If the clock was set back, a restored sender's new sequence numbers can lie on both sides of the receiver's
// watermark. The sender must learn the watermark before it sends those messages.
func TestRestoredOutboxAsksForTheWatermarkFirst(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o, b := w.node("node1").open(t, dir, Config{noSync: true}), w.node("node2").inbox(t, "", journal)
	put(t, o, "node2", "1")
	flush(t, o)
	o.Close()
	backup := contentOf(t, filepath.Join(dir, fileName))
	putFrom := func(number uint64, body string) {
		o = w.node("node1").open(t, dir, Config{noSync: true})
		if err := o.do(t.Context(), func(c *change) error {
			st := c.state("node2")
			st.next, st.mustJump = number, false
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		put(t, o, "node2", body)
	}
	putFrom(200, "after the backup")
	flush(t, o)
	o.Close()

	w.node("node2").vanish()
	restoreFile(t, filepath.Join(dir, fileName), backup)
	putFrom(100, "below the mark")
	o.Close()
	putFrom(300, "above the mark")
	w.node("node2").appear()
	flush(t, o)
	wantEffects(t, b, "1", "after the backup", "below the mark", "above the mark")
}

// A message in the backup that was removed afterwards was never handled, so it must not be reported as done.
func TestRestoredMessageThatWasSkippedIsNotDone(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, Config{noSync: true})
	skipped := put(t, o, "node2", "removed")
	for range 2 {
		put(t, o, "node2", strings.Repeat("x", 2*firstBytes)) // too large for the probe batch, so the skip is acknowledged first
	}
	w.node("node2").appear()
	testwait.For(t, "the messages are offered", func() bool { return o.Stats().Unanswered > 0 })
	o.Close()
	backup := contentOf(t, filepath.Join(dir, fileName))

	o = w.node("node1").open(t, dir, Config{noSync: true})
	remove(t, o, skipped)
	b := w.node("node2").inbox(t, "", journal)
	flush(t, o)
	o.Close()

	restoreFile(t, filepath.Join(dir, fileName), backup)
	o = w.node("node1").open(t, dir, Config{noSync: true})
	flush(t, o)
	if j, err := o.Job(skipped); j.State != JobFailed || j.Reason != Failed || !strings.Contains(j.Text, "backup") {
		t.Errorf("Job = %+v, %v, want JobFailed with a Text that mentions the backup", j, err)
	}
	if s := b.Stats(); s.Handled != 2 {
		t.Errorf("stats = %+v, want Handled 2", s)
	}
}

// A receiver remembers only its latest skips. A restored sender must not mistake an older skip for a delivery.
func TestRestoredMessageWhoseSkipIsForgottenRunsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, dir := newNetwork(), t.TempDir()
		o := w.node("node1").open(t, dir, Config{noSync: true})
		var removed []ID
		for range inbox.KeptSkips + 2 {
			removed = append(removed, put(t, o, "node2", "removed"))
			put(t, o, "node2", "kept")
		}
		put(t, o, "node2", "last")
		w.node("node2").appear()
		testwait.For(t, "the messages are offered", func() bool { return o.Stats().Unanswered > 0 })
		o.Close()
		backup := contentOf(t, filepath.Join(dir, fileName))

		o = w.node("node1").open(t, dir, Config{noSync: true})
		for _, id := range removed {
			remove(t, o, id)
		}
		var postponed atomic.Bool
		var ran atomic.Int64
		w.node("node2").inbox(t, "", func(_ context.Context, _ *Tx, m Message) error {
			if string(m.Body) == "last" && !postponed.Swap(true) {
				return ErrNotNow // forces another batch, which acknowledges all skips
			}
			if string(m.Body) == "removed" {
				ran.Add(1)
			}
			return nil
		})
		flush(t, o)
		o.Close()
		if s := o.Stats(); s.Diverged != 0 || ran.Load() != 0 {
			t.Fatalf("before the restore, %d removed messages ran; %+v", ran.Load(), s)
		}

		restoreFile(t, filepath.Join(dir, fileName), backup)
		o = w.node("node1").open(t, dir, Config{noSync: true})
		flush(t, o)
		var done int64
		for _, id := range removed {
			if j, _ := o.Job(id); j.State == JobDone {
				done++
			}
		}
		if done != ran.Load() {
			t.Errorf("%d of the removed messages are done, and %d ran", done, ran.Load())
		}
	})
}

// The sequence numbers that a restart skips do not count as jobs, or as skipped or missed messages.
func TestJumpIsNotCounted(t *testing.T) {
	t.Parallel()
	w, dir, inDir := newNetwork(), t.TempDir(), t.TempDir()
	o, b := w.node("node1").open(t, dir, Config{noSync: true}), w.node("node2").inbox(t, inDir, journal)
	first := put(t, o, "node2", "1")
	flush(t, o)
	o.Close()
	backup := contentOf(t, filepath.Join(inDir, inbox.FileName))
	o = w.node("node1").open(t, dir, Config{noSync: true})
	second := put(t, o, "node2", "2")
	flush(t, o)
	for id, want := range map[ID]JobState{first: JobDone, {"node2", 2}: "", {"node2", second.Seq - 1}: "", second: JobDone} {
		if j, err := o.Job(id); j.State != want {
			t.Errorf("%v is %q, want %q: %v", id, j.State, want, err)
		}
	}
	if s := b.Stats(); s.Skipped != 0 || o.Stats().Diverged != 0 {
		t.Errorf("inbox stats = %+v, outbox stats = %+v, want Skipped 0 and Diverged 0", s, o.Stats())
	}
	b.Close()
	restoreFile(t, filepath.Join(inDir, inbox.FileName), backup)
	b = w.node("node2").inbox(t, inDir, journal)
	put(t, o, "node2", "3")
	flush(t, o)
	if o.Stats().Missed != 1 || b.Stats().Missed != 1 {
		t.Errorf("outbox stats = %+v, inbox stats = %+v, want Missed 1 in both", o.Stats(), b.Stats())
	}
}

func TestReplacementOfADamagedOutboxHasNewIDs(t *testing.T) {
	t.Parallel()
	dir := closedOutbox(t, 1)
	path := filepath.Join(dir, fileName)
	if err := os.Rename(path, store.DamagedName(path)); err != nil {
		t.Fatal(err)
	}
	o := newNetwork().node("node1").open(t, dir, Config{noSync: true})
	put(t, o, "node2", "new")
	if j, err := o.Job(ID{"node2", 1}); !errors.Is(err, ErrNotFound) {
		t.Errorf("Job = %+v, %v, want ErrNotFound", j, err)
	}
}
