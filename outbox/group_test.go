package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// A farm is a simulated cluster with a sender, named front, and workers. It records every handler call.
type farm struct {
	*parleytest.Cluster
	t     *testing.T
	dir   string
	front *outbox.Outbox
	slow  bool // whether the sender's disk is slow; see slowFront

	mu   sync.Mutex
	runs []run
}

type run struct {
	worker, body string
	id           codec.ID
	begun        time.Time
}

type work func(ctx context.Context, m unicast.Message) error

func takes(d time.Duration) work {
	return func(ctx context.Context, _ unicast.Message) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func onFarm(t *testing.T, test func(*testing.T, *farm)) {
	synctest.Test(t, func(t *testing.T) {
		f := &farm{Cluster: parleytest.New(t), t: t, dir: t.TempDir()}
		f.startFront()
		test(t, f)
	})
}

func (f *farm) config(name string) parley.Config {
	cfg := parley.Config{Name: name, DataDir: filepath.Join(f.dir, name), Logger: slog.New(slog.DiscardHandler)}
	outbox.WithoutSync(&cfg.Outbox, &cfg.Inbox)
	return cfg
}

func (f *farm) startFront() {
	f.front = f.Start(f.config("front")).Outbox
	if f.slow {
		f.slowFront()
	}
}

// worker starts a member of @workers. Its handler calls w and then records an effect, keyed by the message body. The
// job's result is "name: key".
func (f *farm) worker(name string, slots int, w work) *parley.Node {
	cfg := f.config(name)
	cfg.Handler = unicast.Limit(slots, unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		f.noteRun(name, m)
		if err := w(ctx, m); err != nil {
			return nil, err
		}
		tx, key := parley.Durable(ctx), m.Body[:min(len(m.Body), 100)]
		return fmt.Appendf(nil, "%s: %s", name, key), tx.Put("effects", key, append(tx.Get("effects", key), 1))
	}))
	return f.enter(cfg)
}

func (f *farm) noteRun(worker string, m unicast.Message) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.runs = append(f.runs, run{worker, string(m.Body), m.ID, time.Now()})
}

func (f *farm) enter(cfg parley.Config) *parley.Node {
	n := f.Start(cfg)
	if err := n.Enter("workers"); err != nil {
		f.t.Fatal(err)
	}
	time.Sleep(2 * time.Second)
	return n
}

func (f *farm) put(to, topic, body string, opts outbox.Options) outbox.ID {
	f.t.Helper()
	id, err := f.front.Put(f.t.Context(), to, topic, []byte(body), opts)
	if err != nil {
		f.t.Fatal(err)
	}
	return id
}

func (f *farm) putJobs(n int) {
	for i := range n {
		f.put("@workers", "job", fmt.Sprintf("%03d", i), outbox.Options{})
	}
}

func (f *farm) flush(within time.Duration) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), within)
	defer cancel()
	if err := f.front.Flush(ctx); err != nil {
		left, _ := f.front.List("", outbox.ID{}, 3)
		f.t.Fatalf("Flush: %v; first remaining entries: %+v", err, left)
	}
}

func (f *farm) show(id outbox.ID) outbox.Entry {
	f.t.Helper()
	e, err := f.front.Show(id)
	if err != nil {
		f.t.Fatal(err)
	}
	return e
}

// ran returns the runs whose worker or body equals key, or all runs if key is empty.
func (f *farm) ran(key string) []run {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(f.runs), func(r run) bool { return key != "" && r.worker != key && r.body != key })
}

// effectsAt returns how often each body took effect at n.
func (f *farm) effectsAt(n *parley.Node) map[string]int {
	counts := make(map[string]int)
	if err := n.Inbox.View(func(tx *outbox.Tx) error {
		for k, v := range tx.Range("effects", nil) {
			counts[string(k)] = len(v)
		}
		return nil
	}); err != nil {
		f.t.Fatal(err)
	}
	return counts
}

func TestGroupUsesFreeMembersAcrossACrash(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("slow", 1, takes(8*time.Second))
		f.worker("w1", 1, takes(300*time.Millisecond))
		f.worker("w2", 1, takes(300*time.Millisecond))
		end := time.Now().Add(9 * time.Second)
		f.putJobs(12)
		time.Sleep(700 * time.Millisecond)
		f.Kill("front")
		time.Sleep(time.Second)
		f.startFront()
		f.flush(time.Until(end))
		if len(f.ran("")) != 12 || len(f.ran("slow")) != 1 {
			t.Errorf("runs = %v, want 12, of which 1 at the slow worker", f.ran(""))
		}
	})
}

func TestGroupFillsAllSlots(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.putJobs(8) // before the group exists
		f.worker("w1", 4, takes(70*time.Second))
		time.Sleep(2 * time.Second)
		if e := f.show(outbox.ID{Node: "@workers", Seq: 4}); len(f.ran("")) != 4 || e.Member != "w1" || !e.MaybeHandled {
			t.Fatalf("runs = %v, fourth job = %+v, want 4 runs and the job at w1 with MaybeHandled", f.ran(""), e)
		}
		f.flush(141 * time.Second)
		if s := f.front.Stats(); len(f.ran("")) != 8 || s.Delivered != 8 {
			t.Errorf("runs = %v, stats = %+v, want 8 runs and Delivered 8", f.ran(""), s)
		}
	})
}

func TestGroupFailsOverAfterAMinute(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 2, takes(time.Hour))
		again := f.put("@workers", "job", "again", outbox.Options{})
		once := f.put("@workers", "job", "once", outbox.Options{Once: true})
		time.Sleep(time.Second)
		f.worker("w2", 2, takes(0))
		f.Kill("w1")
		time.Sleep(59 * time.Second)
		if e := f.show(again); len(f.ran("w2")) > 0 || !strings.Contains(e.Text, "w1 has the job but is not responding") {
			t.Errorf("within the minute: runs at w2 = %v, entry = %+v, want no runs and w1 reported as not responding", f.ran("w2"), e)
		}
		f.flush(20 * time.Second)
		if runs := f.ran("again"); len(runs) != 2 || runs[1].worker != "w2" || runs[0].id != runs[1].id {
			t.Errorf("runs = %v, want a second run at w2 with the same ID", runs)
		}
		if e := f.show(once); len(f.ran("once")) != 1 || e.Reason != outbox.Unknown || !e.MaybeHandled {
			t.Errorf("runs = %v, entry = %+v, want 1 run and Unknown with MaybeHandled", f.ran("once"), e)
		}
	})
}

// A member with a disabled inbox stays alive, but can never report the outcome of its jobs.
func TestGroupFailsOverFromADisabledInbox(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		cfg := f.config("w1")
		cfg.Handler = unicast.Limit(2, unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
			f.noteRun("w1", m)
			return nil, takes(10*time.Second)(ctx, m) // the handler uses no transaction, so only the commit fails
		}))
		f.enter(cfg)
		f.put("@workers", "job", "again", outbox.Options{})
		once := f.put("@workers", "job", "once", outbox.Options{Once: true})
		time.Sleep(time.Second)
		f.worker("w2", 2, takes(0))
		if err := os.Remove(filepath.Join(f.dir, "w1", "inbox", "inbox.db")); runtime.GOOS == "windows" {
			t.Skip("an open file cannot be removed")
		} else if err != nil {
			t.Fatal(err)
		}
		f.flush(2 * time.Minute)
		if runs := f.ran("again"); len(runs) != 2 || runs[1].worker != "w2" {
			t.Errorf("runs = %v, want a second run at w2", runs)
		}
		if e := f.show(once); len(f.ran("once")) != 1 || e.Reason != outbox.Unknown {
			t.Errorf("runs = %v, entry = %+v, want 1 run and Unknown", f.ran("once"), e)
		}
	})
}

func TestGroupMemberKeepsItsReceipt(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, takes(2*time.Second))
		f.putJobs(1)
		time.Sleep(time.Second)
		f.Kill("front")
		time.Sleep(2 * time.Second)
		f.Kill("w1")
		w1 := f.worker("w1", 1, takes(0))
		f.startFront()
		f.flush(5 * time.Second)
		if len(f.ran("")) != 1 {
			t.Errorf("runs = %v, want 1", f.ran(""))
		}
		f.putJobs(20)
		f.flush(5 * time.Second)
		f.putJobs(1)
		f.flush(5 * time.Second)
		if n := outbox.Receipts(w1.Inbox); n > 2 {
			t.Errorf("%d receipts are left, want at most 2", n)
		}
	})
}

func TestGroupFailuresDoNotBlockOtherJobs(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		fails := func(always bool) work {
			return func(ctx context.Context, m unicast.Message) error {
				switch {
				case m.Topic == "typo":
					return unicast.ErrNoListener
				case always || m.Topic == "poison":
					return errors.New("no good")
				}
				return takes(100*time.Millisecond)(ctx, m)
			}
		}
		f.restartFront(outbox.Config{MaxAttempts: 10})
		f.worker("broken", 1, fails(true))
		f.worker("w1", 1, fails(false))
		var typo outbox.ID
		for range 18 {
			typo = f.put("@workers", "typo", "typo", outbox.Options{TTL: 4 * time.Second})
		}
		poison := f.put("@workers", "poison", "poison", outbox.Options{})
		once := f.put("@workers", "poison", "once", outbox.Options{Once: true})
		f.putJobs(12)
		time.Sleep(3500 * time.Millisecond)
		if s := f.front.Stats(); s.Delivered != 12 {
			t.Errorf("stats = %+v, want Delivered 12", s)
		}
		f.flush(2 * time.Minute)
		if e := f.show(poison); e.Reason != outbox.Failed || len(f.ran("poison")) != 10 || !strings.Contains(e.Text, "no good") {
			t.Errorf("got %d runs and %+v, want 10 runs and Failed with the handler's error", len(f.ran("poison")), e)
		}
		if e := f.show(once); e.Reason != outbox.Failed || len(f.ran("once")) != 1 {
			t.Errorf("got %d runs and %+v, want 1 run and Failed", len(f.ran("once")), e)
		}
		if e := f.show(typo); e.Reason != outbox.Expired || e.MaybeHandled {
			t.Errorf("got %+v, want Expired without MaybeHandled", e)
		}
	})
}

func TestGroupMemberWithoutListenerKeepsNoJobs(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("deaf", 1, func(context.Context, unicast.Message) error { return unicast.ErrNoListener })
		f.worker("w1", 1, takes(time.Minute))
		f.putJobs(40)
		time.Sleep(10 * time.Second)
		all, _ := f.front.List("@workers", outbox.ID{}, 40)
		given := slices.DeleteFunc(all, func(e outbox.Entry) bool { return !e.MaybeHandled && e.Attempts == 0 })
		if len(given) != 1 || given[0].Member != "w1" || len(f.ran("deaf")) > 40 {
			t.Errorf("after %d rejections, assigned jobs = %+v, want at most 40 rejections and one job at w1", len(f.ran("deaf")), given)
		}
	})
}

func TestGroupDeadLettersWhatIsTooLargeForItsMembers(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		cfg := f.config("w1")
		cfg.Mail.MaxMessage, cfg.Handler = 1024, unicast.NewMux()
		f.enter(cfg)
		id := f.put("@workers", "job", strings.Repeat("x", 200<<10), outbox.Options{Once: true})
		f.flush(time.Minute)
		if e := f.show(id); e.Reason != outbox.Failed || e.MaybeHandled {
			t.Errorf("got %+v, want Failed without MaybeHandled", e)
		}
	})
}

// A job holds its slot until the inbox's worker goroutine commits it. That goroutine also waits for slots for messages
// addressed to the node, which must not cause a deadlock.
func TestGroupSharesSlotsAndTransactionsWithNamedMessages(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		w1 := f.worker("w1", 2, takes(5*time.Millisecond))
		for range 30 {
			f.put("@workers", "job", "counter", outbox.Options{})
			f.put("w1", "job", "counter", outbox.Options{})
		}
		f.flush(5 * time.Second)
		if n := f.effectsAt(w1)["counter"]; n != 60 || len(f.ran("")) != 60 {
			t.Errorf("%d effects and %d runs, want 60 each", n, len(f.ran("")))
		}
	})
}

func TestGroupOfATagWithASerialHandler(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const group = "@path=a/b"
		headers, _ := codec.NewHeaders("traceparent", "00-1")
		for i, to := range []string{group, group, group, group, "w1"} {
			if _, err := f.front.Put(codec.WithHeaders(t.Context(), headers), to, "", fmt.Append(nil, i), outbox.Options{}); err != nil {
				t.Fatal(err)
			}
		}
		id, _ := outbox.ParseID(group + "/2")
		if _, err := f.front.Remove(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		if _, err := f.front.Put(t.Context(), "w1", "", nil, outbox.Options{Once: true}); !errors.Is(err, outbox.ErrNoGroup) {
			t.Error(err)
		}
		f.Stop("front")
		f.startFront()
		var serial sync.Mutex
		got := make(map[string]string)
		cfg := f.config("w1")
		cfg.Cluster.Tags = map[string]string{"path": "a/b"}
		cfg.InboxHandler = outbox.HandlerFunc(func(_ context.Context, _ *outbox.Tx, m outbox.Message) error {
			if m.Headers != headers || !serial.TryLock() {
				t.Errorf("a concurrent call, or wrong headers: %+v", m)
				return nil
			}
			defer serial.Unlock()
			time.Sleep(time.Second)
			got[m.Group] += string(m.Body)
			return nil
		})
		f.Start(cfg)
		f.flush(10 * time.Second)
		serial.Lock()
		defer serial.Unlock()
		if got[group] != "023" || got[""] != "4" {
			t.Errorf("bodies by group = %v, want \"023\" for the group and \"4\" for the node", got)
		}
	})
}

// A job holds its slot until it commits, so its commit must not queue behind a message that needs the slot.
func TestGroupCommitDoesNotWaitForANamedMessage(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		mux := unicast.NewMux()
		mux.Route("job", unicast.Limit(1, unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
			return nil, takes(time.Second)(ctx, m)
		})))
		mux.Func("hold", func(ctx context.Context, m unicast.Message) ([]byte, error) {
			parley.Durable(ctx).Get("effects", []byte("x"))
			return nil, takes(2*time.Second)(ctx, m)
		})
		cfg := f.config("w1")
		cfg.Handler = mux
		w1 := f.enter(cfg)
		other := f.Start(f.config("other")).Outbox
		if _, err := other.Put(t.Context(), "w1", "hold", nil, outbox.Options{}); err != nil {
			t.Fatal(err)
		}
		// The job's commit, and then the message to w1, queue behind the transaction of "hold".
		time.Sleep(200 * time.Millisecond)
		f.put("@workers", "job", "", outbox.Options{})
		time.Sleep(1500 * time.Millisecond)
		f.put("w1", "job", "", outbox.Options{})
		f.flush(5 * time.Second)
		if st := w1.Inbox.Stats(); st.Handled != 3 || st.NotNow != 0 {
			t.Errorf("stats = %+v, want Handled 3 and NotNow 0", st)
		}
	})
}

// With a serial handler, HandleTimeout does not include the time that a job waits for earlier ones.
func TestHandleTimeoutExcludesQueueTime(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		cfg := f.config("w1")
		cfg.InboxHandler = outbox.HandlerFunc(func(ctx context.Context, _ *outbox.Tx, _ outbox.Message) error {
			return takes(9*time.Second)(ctx, unicast.Message{})
		})
		w1 := f.enter(cfg)
		f.put("w1", "job", "", outbox.Options{})
		time.Sleep(time.Second)
		f.putJobs(2)
		f.flush(30 * time.Second)
		if st := w1.Inbox.Stats(); st.Handled != 3 || st.Failures != 0 {
			t.Errorf("stats = %+v, want Handled 3 and Failures 0", st)
		}
	})
}

// A reopened Inbox does not know which jobs its predecessor started, but must not repeat a Once job.
func TestGroupOnceSurvivesAReopenedInbox(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		w1, dir, runs := f.enter(f.config("w1")), t.TempDir(), make(chan struct{}, 2)
		open := func() *outbox.Inbox {
			var cfg outbox.InboxConfig
			outbox.WithoutSync(new(outbox.Config), &cfg)
			in, err := outbox.OpenInbox(dir, w1.Mail, w1.Cluster, outbox.HandlerFunc(func(ctx context.Context, _ *outbox.Tx, _ outbox.Message) error {
				runs <- struct{}{}
				<-ctx.Done()
				return ctx.Err()
			}), cfg)
			if err != nil {
				t.Fatal(err)
			}
			return in
		}
		first := open()
		id := f.put("@workers", "job", "", outbox.Options{Once: true})
		time.Sleep(time.Second)
		first.Close()
		defer open().Close()
		time.Sleep(5 * time.Second)
		if e := f.show(id); len(runs) != 1 || e.Reason != outbox.Unknown {
			t.Errorf("got %d runs and %+v, want 1 run and Unknown", len(runs), e)
		}
	})
}
