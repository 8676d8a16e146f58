package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// toBoth runs test in parallel for a message to node w1 and for one to its group.
func toBoth(t *testing.T, test func(t *testing.T, f *farm, to string)) {
	for _, to := range []string{"w1", "@workers"} {
		t.Run(to, func(t *testing.T) {
			t.Parallel()
			onFarm(t, func(t *testing.T, f *farm) { test(t, f, to) })
		})
	}
}

func TestErrNeverDeadLettersImmediately(t *testing.T) {
	toBoth(t, func(t *testing.T, f *farm, to string) {
		f.worker("w1", 1, func(_ context.Context, m unicast.Message) error {
			switch body := string(m.Body); {
			case body == "bad":
				return fmt.Errorf("no such order: %w", outbox.ErrNever)
			case len(f.ran(body)) == 1:
				return errors.New("[never] is only what this text says")
			}
			return nil
		})
		bad := f.put(to, "job", "bad", outbox.Options{})
		f.put(to, "job", "good", outbox.Options{})
		f.flush(time.Second)
		if e := f.show(bad); e.Reason != outbox.Failed || len(f.ran("bad")) != 1 || !strings.Contains(e.Text, "no such order") {
			t.Errorf("got %d runs and %+v, want 1 run and Failed with the handler's error", len(f.ran("bad")), e)
		}
		if s := f.front.Stats(); s.Delivered != 1 {
			t.Errorf("stats = %+v, want Delivered 1", s)
		}
	})
}

func TestNoMessageWaitsBehindARemovedOne(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, func(context.Context, unicast.Message) error { return outbox.ErrNotNow })
		var ids []outbox.ID
		for range 4 {
			ids = append(ids, f.put("w1", "job", "x", outbox.Options{}))
		}
		remove := func(id outbox.ID) {
			t.Helper()
			if _, err := f.front.Remove(t.Context(), id); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(10 * time.Second)
		remove(ids[0])
		time.Sleep(10 * time.Second)
		if e := f.show(ids[2]); e.Behind != ids[1] {
			t.Errorf("while the receiver responds: got %+v, want Behind %v", e, ids[1])
		}

		f.Cut("w1") // w1 cannot confirm the next removal
		remove(ids[1])
		hadReason := false
		for range 1200 { // long enough for w1 to be declared failed, which stops the attempts
			time.Sleep(100 * time.Millisecond)
			e := f.show(ids[3])
			if e.Behind == ids[1] {
				t.Fatalf("while the receiver is unreachable, the message waits behind a removed one: %+v", e)
			}
			hadReason = hadReason || e.Text != ""
		}
		if !hadReason {
			t.Error("the failed attempts were never shown")
		}
	})
}

func TestLongJobRunsOnceAndIsShown(t *testing.T) {
	toBoth(t, func(t *testing.T, f *farm, to string) {
		w1 := f.worker("w1", 2, func(ctx context.Context, m unicast.Message) error {
			if string(m.Body) == "long" {
				return takes(3*time.Minute)(ctx, m)
			}
			return nil
		})
		f.put(to, "job", "before", outbox.Options{})
		long, begun := f.put(to, "job", "long", outbox.Options{}), time.Now()
		after := f.put("w1", "job", "after", outbox.Options{})
		wantRunning := func() {
			t.Helper()
			time.Sleep(4 * time.Second)
			if e := f.show(long); e.Running.Sub(begun).Abs() > time.Second || e.Attempts != 0 || e.Text != "" {
				t.Errorf("got %+v, want Running since the start, Attempts 0 and no Text", e)
			}
			if r := f.front.Receivers()[0]; r.Running != 1 || r.Problem != "" {
				t.Errorf("receiver = %+v, want Running 1 and no Problem", r)
			}
		}
		wantRunning()
		if to == "w1" && f.show(after).Behind != long {
			t.Errorf("got %+v, want Behind %v", f.show(after), long)
		}
		other := f.Start(f.config("other")).Outbox
		if _, err := other.Put(t.Context(), "w1", "job", []byte("other"), outbox.Options{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if other.Stats().Delivered != 1 {
			t.Error("the long job blocks another sender")
		}
		f.Stop("front")
		f.startFront()
		wantRunning()
		f.flush(3 * time.Minute)
		if n, s := f.effectsAt(w1)["long"], f.front.Stats(); n != 1 || len(f.ran("")) != 4 || s.Failures+s.Lost > 0 {
			t.Errorf("%d effects, runs = %v, stats = %+v, want 1 effect, 4 runs and no failures", n, f.ran(""), s)
		}
	})
}

// workerWith starts w1 with an InboxHandler. Unless cfg.Concurrent is set, the handler occupies the inbox's worker
// goroutine.
func (f *farm) workerWith(cfg outbox.InboxConfig, w work) *parley.Node {
	node := f.config("w1")
	node.Inbox = cfg
	outbox.WithoutSync(&node.Outbox, &node.Inbox)
	node.InboxHandler = outbox.HandlerFunc(func(ctx context.Context, _ *outbox.Tx, m outbox.Message) error {
		f.mu.Lock()
		f.runs = append(f.runs, run{worker: "w1", body: string(m.Body), begun: time.Now()})
		f.mu.Unlock()
		return w(ctx, unicast.Message{Body: m.Body})
	})
	return f.enter(node)
}

func TestHandlerTimeoutsCountAsAttempts(t *testing.T) {
	for _, concurrent := range []bool{false, true} {
		toBoth(t, func(t *testing.T, f *farm, to string) {
			f.restartFront(outbox.Config{MaxAttempts: 2})
			f.workerWith(outbox.InboxConfig{Concurrent: concurrent, HandleTimeout: 35 * time.Second, GroupTimeout: 35 * time.Second}, takes(time.Hour))
			id := f.put(to, "job", "", outbox.Options{})
			f.flush(75 * time.Second)
			if e := f.show(id); len(f.ran("")) != 2 || !strings.Contains(e.Text, "time limit of 35s (InboxConfig.") {
				t.Errorf("got %d runs and %+v, want 2 runs and a Text that names the time limit", len(f.ran("")), e)
			}
		})
	}
}

func (f *farm) restartFront(box outbox.Config) {
	f.Stop("front")
	cfg := f.config("front")
	cfg.Outbox = box
	outbox.WithoutSync(&cfg.Outbox, &cfg.Inbox)
	f.front = f.Start(cfg).Outbox
}

func TestHandleTimeoutExcludesWaitForSlot(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		cfg := f.config("w1")
		cfg.Inbox.HandleTimeout = 10 * time.Second
		cfg.Handler = unicast.Limit(1, unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
			d, _ := time.ParseDuration(string(m.Body))
			return nil, takes(d)(ctx, m)
		}))
		f.enter(cfg)
		f.put("@workers", "job", "20s", outbox.Options{})
		time.Sleep(time.Second)
		id := f.put("w1", "job", "9s", outbox.Options{})
		time.Sleep(10 * time.Second)
		if e := f.show(id); !e.Running.IsZero() || e.Text != "it is waiting for a free slot" {
			t.Errorf("got %+v, want a message that waits for a free slot", e)
		}
		time.Sleep(12 * time.Second)
		if e := f.show(id); time.Since(e.Running).Round(time.Second) != 3*time.Second {
			t.Errorf("got %+v, want Running for 3s", e)
		}
		f.flush(10 * time.Second)
		if s := f.front.Stats(); s.Delivered != 2 || s.Failures != 0 {
			t.Errorf("stats = %+v, want Delivered 2 and Failures 0", s)
		}
	})
}

func TestMessageExpiresWhileWaitingForSlot(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, takes(20*time.Second))
		f.put("@workers", "job", "begun in time", outbox.Options{TTL: 5 * time.Second})
		time.Sleep(time.Second)
		late := f.put("w1", "job", "late", outbox.Options{TTL: 5 * time.Second})
		time.Sleep(7 * time.Second)
		if e := f.show(late); e.Reason != outbox.Expired {
			t.Errorf("got %+v, want Expired", e)
		}
		f.flush(time.Minute)
		if s := f.front.Stats(); s.Delivered != 1 || s.Failures != 0 || len(f.ran("")) != 1 {
			t.Errorf("runs = %v, stats = %+v, want 1 run, Delivered 1 and Failures 0", f.ran(""), s)
		}
	})
}

func TestRemoveCancelsTheHandler(t *testing.T) {
	for _, concurrent := range []bool{false, true} {
		for _, after := range []time.Duration{100 * time.Millisecond, 40 * time.Second} {
			toBoth(t, func(t *testing.T, f *farm, to string) {
				causes := make(chan error, 1)
				w1 := f.workerWith(outbox.InboxConfig{Concurrent: concurrent}, func(ctx context.Context, m unicast.Message) error {
					if string(m.Body) == "long" {
						<-ctx.Done()
						causes <- context.Cause(ctx)
					}
					return ctx.Err()
				})
				id := f.put(to, "job", "long", outbox.Options{})
				time.Sleep(after)
				f.put(to, "job", "next", outbox.Options{})
				if e, err := f.front.Remove(t.Context(), id); err != nil || !e.Cancelled {
					t.Fatalf("Remove = %+v, %v, want Cancelled", e, err)
				}
				f.flush(time.Second)
				if cause, s := <-causes, w1.Inbox.Stats(); cause != outbox.ErrRemoved || s.Handled != 1 || s.Failures != 0 {
					t.Errorf("cause = %v, stats = %+v, want ErrRemoved, Handled 1 and Failures 0", cause, s)
				}
			})
		}
	}
}

func TestAttemptsAreSpreadOverRetryFor(t *testing.T) {
	toBoth(t, func(t *testing.T, f *farm, to string) {
		f.restartFront(outbox.Config{RetryFor: 20 * time.Second, GroupRetryFor: 20 * time.Second, MaxBackoff: 4 * time.Second})
		f.worker("w1", 1, func(context.Context, unicast.Message) error { return errors.New("no database") })
		id := f.put(to, "job", "", outbox.Options{})
		f.flush(35 * time.Second)
		runs := f.ran("")
		first, all := runs[1].begun.Sub(runs[0].begun), runs[len(runs)-1].begun.Sub(runs[0].begun)
		if e := f.show(id); e.Reason != outbox.Failed || first > 200*time.Millisecond || all < 20*time.Second {
			t.Errorf("first retry after %v, last after %v, entry = %+v, want at most 200ms, at least 20s and Failed", first, all, e)
		}
	})
}

func TestStuckJobsDoNotBlockTheirTopic(t *testing.T) {
	for _, stuck := range []error{outbox.ErrNotNow, errors.New("no good")} {
		onFarm(t, func(t *testing.T, f *farm) {
			var cfg outbox.Config
			outbox.LimitTasks(&cfg, 40)
			f.restartFront(cfg)
			var repaired atomic.Bool
			f.worker("w1", 1, func(_ context.Context, m unicast.Message) error {
				if string(m.Body) == "stuck" && !repaired.Load() {
					return stuck
				}
				return nil
			})
			for range 50 {
				f.put("@workers", "job", "stuck", outbox.Options{})
			}
			f.putJobs(5)
			time.Sleep(15 * time.Second)
			if s := f.front.Stats(); s.Delivered != 5 || len(f.ran("stuck")) > 500 {
				t.Errorf("%v: %d attempts, stats = %+v, want at most 500 and Delivered 5", stuck, len(f.ran("stuck")), s)
			}
			repaired.Store(true)
			f.flush(15 * time.Second)
		})
	}
}

func shutdown(t *testing.T, n *parley.Node, within time.Duration) error {
	ctx, cancel := context.WithTimeout(t.Context(), within)
	defer cancel()
	return n.Shutdown(ctx)
}

func TestStoppingNodeReportsItsJob(t *testing.T) {
	toBoth(t, func(t *testing.T, f *farm, to string) {
		var w1 *parley.Node
		w1 = f.worker("w1", 1, func(ctx context.Context, m unicast.Message) error {
			time.Sleep(55 * time.Second)
			_, err := w1.Mail.Ping(ctx, "front") // a handler can still make calls during shutdown
			return err
		})
		f.put(to, "job", "job", outbox.Options{})
		time.Sleep(28 * time.Second)
		begun := time.Now()
		if err := shutdown(t, w1, time.Minute); err != nil || time.Since(begun) > 29*time.Second {
			t.Errorf("Shutdown took %v and returned %v, want at most 29s and nil", time.Since(begun), err)
		}
		if s := f.front.Stats(); s.Delivered != 1 || len(f.ran("")) != 1 {
			t.Errorf("runs = %v, stats = %+v, want 1 run and Delivered 1", f.ran(""), s)
		}
	})
}

func TestStoppingNodeTakesNoPushesWhileItsJobRuns(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		pusher := f.Start(f.config("pusher"))
		w1 := f.worker("w1", 2, takes(20*time.Second))
		f.put("w1", "job", "job", outbox.Options{})
		time.Sleep(time.Second)
		stopped := make(chan error)
		go func() { stopped <- shutdown(t, w1, 30*time.Second) }()
		time.Sleep(10 * time.Second)
		if err := pusher.Mail.Push(t.Context(), "w1", "job", []byte("too late")); !errors.Is(err, cluster.ErrNoService) {
			t.Errorf("Push = %v, want ErrNoService", err)
		}
		if err := <-stopped; err != nil || f.front.Stats().Delivered != 1 {
			t.Errorf("Shutdown = %v, stats = %+v, want nil and Delivered 1", err, f.front.Stats())
		}
	})
}

func TestInterruptedJobIsReassignedWithoutUsingAnAttempt(t *testing.T) {
	deaf := func(context.Context, unicast.Message) error {
		time.Sleep(45 * time.Second)
		return nil
	}
	for _, w := range []work{takes(time.Hour), deaf} {
		for _, after := range []time.Duration{time.Second, 31 * time.Second} {
			onFarm(t, func(t *testing.T, f *farm) {
				f.restartFront(outbox.Config{MaxAttempts: 1})
				w1 := f.worker("w1", 2, w)
				f.put("@workers", "job", "again", outbox.Options{})
				once := f.put("@workers", "job", "once", outbox.Options{Once: true})
				time.Sleep(after)
				f.worker("w2", 1, takes(0))
				err := shutdown(t, w1, 8*time.Second)
				if cut, ok := errors.AsType[*parley.ShutdownError](err); !ok || cut.Handlers != 2 || !errors.Is(err, context.DeadlineExceeded) {
					t.Error(err)
				}
				f.flush(time.Second)
				if e := f.show(once); e.Reason != outbox.Unknown || len(f.ran("w2")) != 1 || f.front.Stats().Delivered != 1 {
					t.Errorf("runs = %v, Once job = %+v, want 1 run at w2 and Unknown", f.ran(""), e)
				}
			})
		}
	}
}

func TestRestartedWorkerReportsInterruptedJob(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		w1 := f.worker("w1", 1, takes(time.Hour))
		f.putJobs(1)
		time.Sleep(time.Second)
		f.Stop("front")
		_ = shutdown(t, w1, time.Second)
		f.Kill("w1")
		f.worker("w1", 1, takes(0))
		cfg := f.config("front")
		cfg.Outbox.MaxAttempts = 1
		f.front = f.Start(cfg).Outbox
		f.flush(5 * time.Second)
		if s := f.front.Stats(); s.Delivered != 1 {
			t.Errorf("stats = %+v, want Delivered 1", s)
		}
	})
}
