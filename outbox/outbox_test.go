package outbox

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"go.etcd.io/bbolt"
)

// Messages for a node that has never joined survive a restart of the sender and arrive in order.
func TestReceiverJoinsLater(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	node1, node2 := w.node("node1"), w.node("node2")
	o := node1.open(t, dir, Config{})
	var want []string
	for i := range 10 {
		want = append(want, fmt.Sprint("m", i))
		id := put(t, o, "node2", want[i])
		if want := (ID{"node2", uint64(i + 1)}); id != want {
			t.Errorf("the ID is %v, want %v", id, want)
		}
	}
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	o = node1.open(t, dir, Config{})
	if s := o.Stats(); s.Pending != 10 || s.Receivers != 1 {
		t.Errorf("stats after the restart = %+v, want Pending 10 and Receivers 1", s)
	}
	b := node2.inbox(t, t.TempDir(), journal)
	flush(t, o)
	wantEffects(t, b, want...)
	if s := o.Stats(); s.Delivered != 10 || s.Pending != 0 || s.PendingBytes != 0 {
		t.Errorf("stats = %+v, want Delivered 10 and nothing pending", s)
	}
	put(t, o, "node2", "another")
	flush(t, o)
	wantEffects(t, b, append(want, "another")...)
}

// Effects happen once and in order even when requests and replies are frequently lost.
func TestLostAnswers(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	w.fault = func(n int) (bool, bool) { return n%3 == 0, n%3 == 1 }
	o := w.node("node1").open(t, t.TempDir(), Config{})
	b := w.node("node2").inbox(t, t.TempDir(), journal)
	var want []string
	for i := range 30 {
		want = append(want, fmt.Sprint("m", i))
		put(t, o, "node2", want[i])
	}
	flush(t, o)
	wantEffects(t, b, want...)
	if s := b.Stats(); s.Duplicates == 0 {
		t.Errorf("stats = %+v, want some Duplicates", s)
	}
}

func TestReceiversDoNotWaitForEachOther(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{})
	put(t, o, "nobody", "x")
	stuck := make(chan struct{})
	w.node("node2").inbox(t, "", func(ctx context.Context, _ *Tx, _ Message) error {
		<-stuck
		return nil
	})
	put(t, o, "node2", "x")
	var boxes []*Inbox
	for i := range 5 {
		boxes = append(boxes, w.node(fmt.Sprint("other", i)).inbox(t, "", journal))
		for range 20 {
			put(t, o, fmt.Sprint("other", i), "y")
		}
	}
	testwait.For(t, "the other receivers have all their messages", func() bool { return o.Stats().Pending == 2 })
	for _, b := range boxes {
		if got := len(effects(t, b)); got != 20 {
			t.Errorf("got %d effects, want 20", got)
		}
	}
	close(stuck)
}

func TestConcurrentPutsShareOneCommit(t *testing.T) {
	t.Parallel()
	const puts = 64
	o := newNetwork().node("node1").open(t, t.TempDir(), Config{})
	var writers sync.WaitGroup
	defer writers.Wait()
	committing, finish := context.WithCancel(t.Context())
	defer finish()
	commits := make(chan uint64, 1)
	slow := &op{apply: func(*change) error {
		commits <- o.Stats().Commits + 1
		<-committing.Done()
		return nil
	}}
	if err := o.submit(slow); err != nil {
		t.Fatal(err)
	}
	before := <-commits
	for i := range puts {
		writers.Go(func() {
			if _, err := o.Put(t.Context(), fmt.Sprint("node", i%3), "topic", nil, Options{}); err != nil {
				t.Error(err)
			}
		})
	}
	testwait.For(t, "all puts wait", func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		return len(o.ops) == puts
	})
	finish()
	writers.Wait()
	if s := o.Stats(); s.Puts != puts || s.Pending != puts || s.Commits-before != 1 {
		t.Errorf("%d commits, stats = %+v, want 1 commit and 64 Puts pending", s.Commits-before, s)
	}
}

func TestPutRefuses(t *testing.T) {
	t.Parallel()
	o := newNetwork().node("node1").open(t, t.TempDir(), Config{MaxMessage: 10, MaxBytes: 300})
	ctx := t.Context()
	over, cancel := context.WithCancel(ctx)
	cancel()
	for name, c := range map[string]struct {
		ctx         context.Context
		node, topic string
		body        string
		opts        Options
		want        any
	}{
		"a bad name":          {ctx, "node 2", "t", "", Options{}, new(*codec.NameError)},
		"a long body":         {ctx, "node2", "t", "12345678901", Options{}, new(*codec.LimitError)},
		"a long topic":        {ctx, "node2", strings.Repeat("t", 256), "", Options{}, new(*codec.NameError)},
		"a long key":          {ctx, "node2", "t", "", Options{Key: strings.Repeat("k", 65)}, new(*codec.LimitError)},
		"a reserved topic":    {ctx, "node2", "$t", "", Options{}, ErrReservedTopic},
		"a cancelled context": {over, "node2", "t", "", Options{}, context.Canceled},
	} {
		_, err := o.Put(c.ctx, c.node, c.topic, []byte(c.body), c.opts)
		if target, is := c.want.(error); is && !errors.Is(err, target) || !is && !errors.As(err, c.want) {
			t.Errorf("%s: got %v, want %v (%T)", name, err, c.want, c.want)
		}
	}
	if s := o.Stats(); s.Puts != 0 || s.PutsFailed != 6 || s.Pending != 0 {
		t.Errorf("stats = %+v, want Puts 0, PutsFailed 6 and Pending 0", s)
	}
	put(t, o, "node2", "1")
	put(t, o, "node2", "2")
	id := put(t, o, "node2", "3")
	_, err := o.Put(ctx, "node2", "t", []byte("4"), Options{})
	if full, ok := errors.AsType[*FullError](err); !ok || full.Limit != 300 || full.Used == 0 || full.Size == 0 {
		t.Fatalf("Put to a full outbox = %v, want a FullError with Limit 300", err)
	}
	if _, err := o.Remove(ctx, id); err != nil {
		t.Fatal(err)
	}
	put(t, o, "node2", "4")
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := o.Put(ctx, "node2", "t", nil, Options{}); !errors.Is(err, ErrClosed) || !errors.Is(err, net.ErrClosed) {
		t.Errorf("Put after Close = %v, want ErrClosed", err)
	}
	if _, err := o.List("", ID{}, 10); !errors.Is(err, ErrClosed) {
		t.Errorf("List after Close = %v, want ErrClosed", err)
	}
	if err := o.Flush(ctx); !errors.Is(err, ErrClosed) {
		t.Errorf("Flush after Close = %v, want ErrClosed", err)
	}
	if err := o.Close(); err != nil {
		t.Error(err)
	}
}

// A failing message is retried, blocking later messages, until it becomes a dead letter. The later messages keep
// their order.
func TestPoisonMessageBecomesDeadLetter(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{MaxAttempts: 3, MaxBackoff: time.Millisecond})
	var tries atomic.Int64
	var cured atomic.Bool
	b := w.node("node2").inbox(t, t.TempDir(), func(ctx context.Context, tx *Tx, m Message) error {
		err := journal(ctx, tx, m)
		if string(m.Body) == "bad" && !cured.Load() {
			tries.Add(1)
			if tries.Load() == 2 {
				panic("this one is bad")
			}
			return errors.Join(err, errors.New("this one is bad"))
		}
		return err
	})
	put(t, o, "node2", "1")
	bad := put(t, o, "node2", "bad")
	put(t, o, "node2", "2")
	put(t, o, "node2", "3")
	flush(t, o)
	wantEffects(t, b, "1", "2", "3")
	if n := tries.Load(); n != 3 {
		t.Errorf("got %d attempts, want 3", n)
	}
	e, err := o.Show(bad)
	if err != nil || e.Reason != Failed || string(e.Body) != "bad" || !strings.Contains(e.Text, "this one is bad") || e.MaybeHandled {
		t.Errorf("Show = %+v, %v, want Failed with the handler's error", e, err)
	}
	if s := o.Stats(); s.Failed != 1 || s.Dead != 1 || s.Failures != 3 || s.Delivered != 3 {
		t.Errorf("outbox stats = %+v, want Failed 1, Dead 1, Failures 3 and Delivered 3", s)
	}
	if s := b.Stats(); s.Failures != 3 || s.Skipped != 1 || s.Handled != 3 {
		t.Errorf("inbox stats = %+v, want Failures 3, Skipped 1 and Handled 3", s)
	}
	cured.Store(true)
	again, err := o.Retry(t.Context(), bad)
	if err != nil || again != (ID{"node2", 5}) {
		t.Fatalf("Retry = %v, %v, want node2/5", again, err)
	}
	flush(t, o)
	wantEffects(t, b, "1", "2", "3", "bad")
	if s := o.Stats(); s.Dead != 0 || s.DeadBytes != 0 {
		t.Errorf("stats = %+v, want no dead letters", s)
	}
	if _, err := o.Show(bad); !errors.Is(err, ErrNotFound) {
		t.Error(err)
	}
}

// A message that the receiver's policy rejects becomes a dead letter and does not block later ones.
func TestPolicy(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	w.policy = func(kind, topic string) bool { return kind == "outbox" && topic == "topic" }
	o := w.node("node1").open(t, t.TempDir(), Config{MaxAttempts: 2, MaxBackoff: time.Millisecond})
	b := w.node("node2").inbox(t, t.TempDir(), journal)
	put(t, o, "node2", "1")
	bad, err := o.Put(t.Context(), "node2", "secret", []byte("bad"), Options{})
	if err != nil {
		t.Fatal(err)
	}
	put(t, o, "node2", "2")
	flush(t, o)
	wantEffects(t, b, "1", "2")
	if e, err := o.Show(bad); err != nil || e.Reason != Failed || !strings.Contains(e.Text, "policy") {
		t.Errorf("Show = %+v, %v, want Failed because of the policy", e, err)
	}
	if s := b.Stats(); s.Forbidden != 2 || s.Failures != 0 {
		t.Errorf("stats = %+v, want Forbidden 2 and Failures 0", s)
	}
}

// After the sender's size limit is lowered, larger stored messages become dead letters without blocking others. One
// that was already handled counts as delivered.
func TestLimitIsLowered(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	var away, cut atomic.Bool
	cut.Store(true)
	w.fault = func(int) (bool, bool) { return away.Load(), cut.Load() }
	o := w.node("node1").open(t, t.TempDir(), Config{})
	b := w.node("node2").inbox(t, "", journal)
	want := []string{strings.Repeat("handled", 100)}
	put(t, o, "node2", want[0])
	testwait.For(t, "it is handled", func() bool { return b.Stats().Handled == 1 })
	away.Store(true)
	w.change(func() { w.maxBody = 500 })
	for range 50 { // the skip records alone exceed one batch
		put(t, o, "node2", strings.Repeat("x", 500))
		if _, err := o.Remove(t.Context(), put(t, o, "node2", "removed")); err != nil {
			t.Fatal(err)
		}
	}
	bad := put(t, o, "node2", strings.Repeat("x", 500))
	for i := range 30 { // more than fits in one batch
		want = append(want, fmt.Sprint("small ", i))
		put(t, o, "node2", want[i+1])
	}
	away.Store(false)
	cut.Store(false)
	flush(t, o)
	wantEffects(t, b, want...)
	if e, err := o.Show(bad); err != nil || e.Reason != Failed || e.MaybeHandled || !strings.Contains(e.Text, "500 bytes") {
		t.Errorf("Show = %+v, %v, want Failed because of the 500-byte limit", e, err)
	}
	if s := o.Stats(); s.Delivered != 31 || s.Failed != 51 {
		t.Errorf("stats = %+v, want Delivered 31 and Failed 51", s)
	}
}

// ErrNotNow does not use up attempts.
func TestNotNow(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{MaxAttempts: 1})
	var ready atomic.Bool
	var asked atomic.Int64
	b := w.node("node2").inbox(t, "", func(ctx context.Context, tx *Tx, m Message) error {
		asked.Add(1)
		if !ready.Load() {
			return fmt.Errorf("nobody listens: %w", ErrNotNow)
		}
		return journal(ctx, tx, m)
	})
	id := put(t, o, "node2", "1")
	put(t, o, "node2", "2")
	testwait.For(t, "it was asked some times", func() bool { return asked.Load() >= 3 })
	if r := o.Receivers(); len(r) != 1 || !strings.Contains(r[0].Problem, "nobody listens") || !r[0].Present || r[0].Messages != 2 {
		t.Errorf("receivers = %+v, want one that is present, with 2 messages and the handler's error", r)
	}
	ready.Store(true)
	skipBackoff(t, o, id)
	flush(t, o)
	wantEffects(t, b, "1", "2")
}

// A message expires if its receiver is absent or keeps returning ErrNotNow. In both cases it is known not to have
// been handled.
func TestExpiry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork()
		o := w.node("node1").open(t, t.TempDir(), Config{})
		absent := put(t, o, "node2", "absent", Options{TTL: 20 * time.Millisecond})
		put(t, o, "node2", "stays")
		testwait.For(t, "it expires", func() bool { return o.Stats().Expired == 1 })
		e, err := o.Show(absent)
		if err != nil || e.Reason != Expired || e.MaybeHandled || e.TTL != 20*time.Millisecond || string(e.Body) != "absent" {
			t.Errorf("Show = %+v, %v, want Expired without MaybeHandled", e, err)
		}
		var ready atomic.Bool
		b := w.node("node2").inbox(t, "", func(ctx context.Context, tx *Tx, m Message) error {
			if string(m.Body) == "seen" && !ready.Load() {
				return ErrNotNow
			}
			return journal(ctx, tx, m)
		})
		flush(t, o)
		seen := put(t, o, "node2", "seen", Options{TTL: 300 * time.Millisecond})
		put(t, o, "node2", "behind")
		flush(t, o)
		ready.Store(true)
		wantEffects(t, b, "stays", "behind")
		if e, err := o.Show(seen); err != nil || e.Reason != Expired || e.MaybeHandled {
			t.Errorf("Show = %+v, %v, want Expired without MaybeHandled", e, err)
		}
		again, err := o.Retry(t.Context(), seen)
		if err != nil {
			t.Fatal(err)
		}
		flush(t, o)
		wantEffects(t, b, "stays", "behind", "seen")
		if _, err := o.Show(again); !errors.Is(err, ErrNotFound) {
			t.Error(err)
		}
	})
}

// A handled message whose reply was lost counts as delivered, even if its TTL passes before the sender finds out.
func TestExpiredMessageWithLostReplyIsDelivered(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	var cut atomic.Bool
	cut.Store(true)
	w.fault = func(int) (bool, bool) { return false, cut.Load() }
	o := w.node("node1").open(t, dir, Config{})
	b := w.node("node2").inbox(t, "", journal)
	id := put(t, o, "node2", "1", Options{TTL: time.Hour})
	testwait.For(t, "it is handled", func() bool { return b.Stats().Handled == 1 })
	o.Close()
	twoHoursLater(t, dir)
	o = w.node("node1").open(t, dir, Config{})
	if e, err := o.Show(id); err != nil || e.Left != 0 || e.Reason != 0 || !e.MaybeHandled {
		t.Errorf("Show = %+v, %v, want a pending message with MaybeHandled and no time left", e, err)
	}
	cut.Store(false)
	flush(t, o)
	wantEffects(t, b, "1")
	if s := o.Stats(); s.Delivered != 1 || s.Dead != 0 {
		t.Errorf("stats = %+v, want Delivered 1 and Dead 0", s)
	}
}

// twoHoursLater advances the stored clock of a closed outbox by two hours.
func twoHoursLater(t *testing.T, dir string) {
	t.Helper()
	edit(t, dir, func(tx *bbolt.Tx) error {
		c, err := startClock(tx.Bucket(store.MetaBucket).Get(keyClock), time.Since)
		c.base = c.base.add(2 * time.Hour)
		return errors.Join(err, tx.Bucket(store.MetaBucket).Put(keyClock, c.save(time.Now())))
	})
}

// expiredAll waits until the outbox has processed all overdue expirations.
func (o *Outbox) expiredAll(t *testing.T) {
	t.Helper()
	testwait.For(t, "all due messages have expired", func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		return o.expiry == 0 || o.expiry > o.clock.now()
	})
}

// If a message was sent and its receiver then disappears, the message expires with the reason Unknown. Delivery resumes
// when the receiver returns.
func TestExpiredUnknown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for _, handled := range []bool{true, false} {
			w, dir := newNetwork(), t.TempDir()
			var cut atomic.Bool
			cut.Store(true)
			w.fault = func(int) (bool, bool) { return cut.Load() && !handled, cut.Load() && handled }
			cfg := Config{grace: 20 * time.Millisecond}
			o := w.node("node1").open(t, dir, cfg)
			b := w.node("node2").inbox(t, "", journal)
			id := put(t, o, "node2", "1", Options{TTL: time.Hour})
			testwait.For(t, "its answer is lost", func() bool {
				return o.Stats().Unanswered > 0 && (b.Stats().Handled == 1) == handled
			})
			w.node("node2").vanish()
			o.Close()
			twoHoursLater(t, dir)
			o = w.node("node1").open(t, dir, cfg)
			var e Entry
			var err error
			testwait.For(t, "the message becomes a dead letter", func() bool {
				e, err = o.Show(id)
				return err != nil || e.Reason != 0 && o.Stats().PendingBytes == 0
			})
			if err != nil || e.Reason != Unknown || !e.MaybeHandled || string(e.Body) != "1" {
				t.Fatalf("Show = %+v, %v, want Unknown with MaybeHandled; stats = %+v", e, err, o.Stats())
			}
			cut.Store(false)
			w.node("node2").appear()
			put(t, o, "node2", "2")
			flush(t, o)
			want := []string{"2"}
			if handled {
				want = []string{"1", "2"}
			}
			wantEffects(t, b, want...)
			if _, err := o.Retry(t.Context(), id); err != nil {
				t.Fatal(err)
			}
			flush(t, o)
			wantEffects(t, b, append(want, "1")...)
			if s := o.Stats(); s.Dead+s.Diverged+s.Missed+s.Vanished != 0 {
				t.Errorf("stats = %+v, want Dead, Diverged, Missed and Vanished 0", s)
			}
		}
	})
}

// While the receiver is present but busy, an expired message waits indefinitely for the receiver to report its
// outcome.
func TestExpiryWaitsForAnAnswer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork()
		var busy atomic.Bool
		busy.Store(true)
		o := w.node("node1").open(t, t.TempDir(), Config{grace: time.Millisecond})
		w.node("node2").inbox(t, "", func(context.Context, *Tx, Message) error {
			if busy.Load() {
				return ErrNotNow
			}
			return nil
		})
		synctest.Wait() // the outbox has noticed the receiver
		put(t, o, "node2", "1")
		id := put(t, o, "node2", "2", Options{TTL: time.Millisecond})
		var last instant
		for range 5 {
			testwait.For(t, "the expiry check is rescheduled", func() bool {
				o.mu.Lock()
				defer o.mu.Unlock()
				before := last
				last = o.expiry
				return last > before
			})
		}
		if e, err := o.Show(id); err != nil || e.Reason != 0 {
			t.Fatalf("Show = %+v, %v, want a pending message", e, err)
		}
		busy.Store(false)
		testwait.For(t, "the answer is there", func() bool { return o.Stats().Delivered == 1 && o.Stats().Expired == 1 })
		if e, err := o.Show(id); err != nil || e.Reason != Expired || e.MaybeHandled {
			t.Errorf("Show = %+v, %v, want Expired without MaybeHandled", e, err)
		}
	})
}

func TestKeys(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, Config{})
	first := put(t, o, "node2", "1", Options{Key: "order-1"})
	if again := put(t, o, "node2", "1", Options{Key: "order-1"}); again != first {
		t.Errorf("repeated Put = %v, want %v", again, first)
	}
	if other := put(t, o, "node3", "1", Options{Key: "order-1"}); other == first {
		t.Error("the key also matched a message for another node")
	}
	b := w.node("node2").inbox(t, "", func(ctx context.Context, tx *Tx, m Message) error {
		if m.Key != "order-1" {
			return errors.New("no key")
		}
		return journal(ctx, tx, m)
	})
	testwait.For(t, "it is delivered", func() bool { return o.Stats().Delivered == 1 })
	o.Close()
	o = w.node("node1").open(t, dir, Config{})
	if again := put(t, o, "node2", "1", Options{Key: "order-1"}); again != first {
		t.Errorf("Put after delivery = %v, want %v", again, first)
	}
	if s := o.Stats(); s.Keys != 2 {
		t.Errorf("stats = %+v, want Keys 2", s)
	}
	wantEffects(t, b, "1")
}

func TestRemoveReleasesKey(t *testing.T) {
	t.Parallel()
	o := newNetwork().node("node1").open(t, t.TempDir(), Config{})
	first := put(t, o, "node2", "1", Options{Key: "order-1"})
	if _, err := o.Remove(t.Context(), first); err != nil {
		t.Fatal(err)
	}
	again := put(t, o, "node2", "1", Options{Key: "order-1"})
	if _, err := o.Show(again); err != nil {
		t.Errorf("Put after Remove returned %v, but Show failed: %v", again, err)
	}

	dead := put(t, o, "node3", "2", Options{Key: "order-2", TTL: time.Millisecond})
	testwait.For(t, "it expires", func() bool { return o.Stats().Expired == 1 })
	if same := put(t, o, "node3", "2", Options{Key: "order-2", TTL: time.Hour}); same != dead {
		t.Errorf("Put with the key of a dead letter = %v, want %v", same, dead)
	}
	tried, err := o.Retry(t.Context(), dead)
	if err != nil {
		t.Fatal(err)
	}
	if same := put(t, o, "node3", "2", Options{Key: "order-2"}); same != tried {
		t.Errorf("Put with the key of a retried message = %v, want %v", same, tried)
	}
	testwait.For(t, "it expires again", func() bool { return o.Stats().Expired == 2 })
	if _, err := o.Remove(t.Context(), tried); err != nil {
		t.Fatal(err)
	}
	again = put(t, o, "node3", "2", Options{Key: "order-2"})
	if _, err := o.Show(again); err != nil {
		t.Errorf("Put after removing the dead letter returned %v, but Show failed: %v", again, err)
	}
	if s := o.Stats(); s.Keys != 2 || s.Pending != 2 {
		t.Errorf("stats = %+v, want Keys 2 and Pending 2", s)
	}
}

func TestList(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{})
	for _, node := range []string{"a", "a.b", "b"} {
		put(t, o, node, "dead", Options{TTL: time.Millisecond})
		put(t, o, node, "x")
		put(t, o, node, "yy")
	}
	testwait.For(t, "three expire", func() bool { return o.Stats().Expired == 3 })
	ids := func(all []Entry, err error) (s []string) {
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range all {
			s = append(s, e.ID.String())
		}
		return s
	}
	want := []string{"a/1", "a/2", "a/3", "a.b/1", "a.b/2", "a.b/3", "b/1", "b/2", "b/3"}
	if got := ids(o.List("", ID{}, 100)); !slices.Equal(got, want) {
		t.Errorf("List = %v, want %v", got, want)
	}
	if got := ids(o.List("a", ID{}, 100)); !slices.Equal(got, want[:3]) {
		t.Errorf("List for a = %v, want %v", got, want[:3])
	}
	var paged []string
	for after := (ID{}); ; {
		page, err := o.List("", after, 2)
		if paged = append(paged, ids(page, err)...); len(page) == 0 {
			break
		}
		after = page[len(page)-1].ID
	}
	if !slices.Equal(paged, want) {
		t.Errorf("paged List = %v, want %v", paged, want)
	}
	all, _ := o.List("b", ID{}, 100)
	if e := all[0]; e.Reason != Expired || e.When.IsZero() || e.Body != nil || e.Size != 4 {
		t.Errorf("got %+v, want Expired with a time, Size 4 and no Body", e)
	}
	if e := all[2]; e.Reason != 0 || e.Topic != "topic" || e.Size != 2 || e.MaybeHandled {
		t.Errorf("got %+v, want a pending message of Size 2", e)
	}
	for _, id := range []ID{{"a", 1}, {"a", 2}} {
		if e, err := o.Remove(t.Context(), id); err != nil || e.ID != id {
			t.Errorf("Remove = %+v, %v, want the entry of %v", e, err, id)
		}
		if _, err := o.Remove(t.Context(), id); !errors.Is(err, ErrNotFound) {
			t.Error(err)
		}
	}
	if _, err := o.Retry(t.Context(), ID{"nobody", 1}); !errors.Is(err, ErrNotFound) {
		t.Error(err)
	}
	b := w.node("a").inbox(t, "", journal)
	testwait.For(t, "the rest is delivered", func() bool { return o.Stats().Delivered == 1 })
	wantEffects(t, b, "yy")
	for _, s := range []string{"node2/17", "a.b/1"} {
		if id, err := ParseID(s); err != nil || id.String() != s {
			t.Errorf("ParseID = %v, %v, want %s", id, err, s)
		}
	}
	for _, s := range []string{"", "node2", "node2/", "node2/0", "node2/-1", "/1", "a b/1"} {
		if id, err := ParseID(s); err == nil {
			t.Errorf("ParseID(%q) = %v, want an error", s, id)
		}
	}
}

// A directory cannot be opened twice or by another node.
func TestDirectoryIsOwned(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, dir := newNetwork(), t.TempDir()
		o := w.node("node1").open(t, dir, Config{})
		b := w.node("node1").inbox(t, dir, journal) // an Inbox may share the directory
		if _, err := open(dir, w.node("node1"), w.node("node1"), Config{Logger: silent}); !errors.Is(err, ErrInUse) {
			t.Errorf("second Open = %v, want ErrInUse", err)
		}
		o.Close()
		b.Close()
		if _, err := open(dir, w.node("node9"), w.node("node9"), Config{Logger: silent}); !errors.Is(err, ErrOtherNode) {
			t.Errorf("Open by another node = %v, want ErrOtherNode", err)
		}
		if _, err := openInbox(dir, w.node("node9"), w.node("node9"), HandlerFunc(journal), InboxConfig{Logger: silent}); !errors.Is(err, ErrOtherNode) {
			t.Errorf("OpenInbox by another node = %v, want ErrOtherNode", err)
		}
		for _, cfg := range []Config{{MaxMessage: -1}, {MaxMessage: wirefmt.MaxBody}, {MaxBytes: -1}, {MaxResultBytes: -1}, {MaxAttempts: -1}, {MaxBackoff: -1}} {
			if _, err := open(dir, w.node("node1"), w.node("node1"), cfg); err == nil {
				t.Errorf("%+v is accepted", cfg)
			}
		}
	})
}

// A batch exceeds MaxMessage by at most 1 KiB of overhead, whatever the queue contains.
func TestBatchesFit(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	const most = 300
	var largest atomic.Int64
	w.record = func(_, _ string, body []byte) { largest.Store(max(largest.Load(), int64(len(body)))) }
	o := w.node("node1").open(t, t.TempDir(), Config{MaxMessage: most, noSync: true})
	var want []string
	for i := range 200 {
		opts := Options{}
		if i%2 == 0 {
			opts.TTL = time.Millisecond
		}
		body := fmt.Sprintf("%03d %s", i, strings.Repeat("x", i))
		id := put(t, o, "node2", body, opts)
		switch {
		case i%3 == 0 && i%2 == 1:
			if _, err := o.Remove(t.Context(), id); err != nil {
				t.Fatal(err)
			}
		case i%2 == 1:
			want = append(want, body)
		}
	}
	testwait.For(t, "those with a time to live expire", func() bool { return o.Stats().Expired == 100 })
	b := w.node("node2").inbox(t, "", journal)
	flush(t, o)
	wantEffects(t, b, want...)
	if n := largest.Load(); n > most+1<<10 {
		t.Errorf("the largest batch has %d bytes, want at most %d", n, most+1<<10)
	}
}
