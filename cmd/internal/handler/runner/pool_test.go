package runner

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// farm starts fake workers in simulated time. A worker replies with its command line. A message's body is the
// duration of its job, or "crash".
//
// Some command lines misbehave: "broken" exits before it reads, "picky" crashes on the probe, "doomed" fails soon
// after it reads, and "idle" exits after ten seconds.
type farm struct {
	startTime time.Duration
	lifetime  int // a worker exits after this many messages; 0 means no limit

	mu         sync.Mutex
	live, most int
	done       []string // the body of each handled message
}

type fakeWorker struct {
	*farm
	line     string
	probed   bool
	life     context.Context
	end      context.CancelCauseFunc
	read     int
	fatalJob string
}

func (f *farm) start(_ context.Context, c Command, probed bool) (executor, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.live++
	f.most = max(f.most, f.live)
	w := &fakeWorker{farm: f, line: c.Line, probed: probed}
	w.life, w.end = context.WithCancelCause(context.Background())
	return w, nil
}

func (f *farm) handled() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.done)
}

func (w *fakeWorker) awaitReady(ctx context.Context) bool {
	if w.line == "broken" {
		w.end(errors.New("no such module"))
		return false
	}
	switch {
	case w.line == "picky" && w.probed, w.line == "doomed":
		time.AfterFunc(w.startTime+minUptime/2, func() { w.end(errors.New("crashed")) })
	case w.line == "idle":
		time.AfterFunc(w.startTime+10*time.Second, func() { w.end(errExited) })
	}
	if !w.probed {
		return true
	}
	select {
	case <-time.After(w.startTime):
		return true
	case <-ctx.Done():
		return false
	}
}

func (w *fakeWorker) run(ctx context.Context, j job) ([]byte, error) {
	w.mu.Lock()
	w.read++
	over := w.lifetime > 0 && w.read > w.lifetime
	w.mu.Unlock()
	if over { // the runner notices the exit only after writing the next message
		w.end(errExited)
		return nil, errUnseen
	}
	if string(j.Body) == "crash" {
		w.fatalJob = j.storedID()
		w.end(errors.New("crashed"))
		return nil, context.Cause(w.life)
	}
	work, _ := time.ParseDuration(string(j.Body))
	select {
	case <-time.After(work):
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.done = append(w.done, string(j.Body))
	return []byte(w.line), nil
}

func (w *fakeWorker) stopped() <-chan struct{} { return w.life.Done() }
func (w *fakeWorker) retire()                  {}

func (w *fakeWorker) close() exitInfo {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.live--
	if err := context.Cause(w.life); err != errExited || w.read == 0 {
		return exitInfo{used: w.read > 0, job: w.fatalJob, err: err}
	}
	return exitInfo{used: true}
}

func workers(line string, n int) Command {
	return Command{Line: line, Worker: true, Parallel: n, Timeout: DefaultTimeout}
}

func TestSlowStartIsWaitedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := newTestAgent(), &farm{startTime: 3 * time.Hour, lifetime: 1}
		r := a.serve(t, Spec{Command: workers("v1", 1)}, f.start)
		if s := r.State(); s.Starting != 1 || s.CameUp || s.Down {
			t.Errorf("during the start: got %+v, want 1 starting", s)
		}
		for range 2 { // the second request finds that the worker has exited
			if reply, err := a.request(t.Context(), "59m"); reply != "v1" || err != nil {
				t.Errorf("got %q, %v; want v1", reply, err)
			}
		}
		if n := a.printed.Load(); n != 2 {
			t.Errorf("printed %d messages, want 2", n)
		}
		if s := r.State(); s.Failures != 0 {
			t.Errorf("a clean exit counted as a failure: %+v", s)
		}
	})
}

func TestStartingWorkerTakesNoMessageFromAReadyOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestAgent()
		a.serve(t, Spec{Command: workers("cold", 1)}, (&farm{startTime: time.Hour}).start)
		a.serve(t, Spec{Command: workers("warm", 1)}, new(farm).start)
		for range 4 {
			if reply, err := a.request(t.Context(), "1s"); reply != "warm" {
				t.Errorf("got %q, %v; want warm", reply, err)
			}
		}
	})
}

func TestTimeoutCountsOnlyTheWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestAgent()
		a.serve(t, Spec{Command: workers("v1", 1)}, new(farm).start)
		var senders sync.WaitGroup
		for range 3 {
			senders.Go(func() {
				if err := a.hub.HandleOutbox(t.Context(), nil, outbox.Message{Body: []byte("50m")}); err != nil {
					t.Errorf("a job that waited for its slot: %v", err)
				}
			})
		}
		senders.Wait()
		if _, err := a.request(t.Context(), "61m"); err == nil || !strings.Contains(err.Error(), "timeout of 1h0m0s, which is set by --timeout") {
			t.Errorf("got %v, want a timeout that names --timeout", err)
		}
	})
}

func TestCancelledJobIsStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestAgent()
		a.serve(t, Spec{Command: workers("v1", 1)}, new(farm).start)
		removed := errors.New("it was removed")
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Minute, removed)
		defer cancel()
		began := time.Now()
		err := a.hub.HandleOutbox(ctx, nil, outbox.Message{Body: []byte("30m")})
		if !errors.Is(err, removed) || !a.hasLogged("it was removed") || time.Since(began) != time.Minute {
			t.Errorf("got %v after %v and the log %q, want the cancellation cause after 1m", err, time.Since(began), a.lines)
		}
	})
}

func TestBrokenCommandBacksOffAndRejects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestAgent()
		r := a.serve(t, Spec{Command: workers("broken", 1)}, new(farm).start)
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		if got := fmt.Sprint(a.pauses); got != "[100ms 200ms 400ms 800ms 1.6s 3.2s 6.4s 12.8s 25.6s 30s 30s 30s]" {
			t.Errorf("got the delays %s, want them to double from 100ms to 30s", got)
		}
		if _, err := a.request(t.Context(), ""); !errors.Is(err, unicast.ErrNoListener) || !strings.Contains(err.Error(), "no such module") {
			t.Errorf("got %v, want ErrNoListener with the command's error", err)
		}
		if s := r.State(); s.CameUp || !s.Down || s.FailuresInARow != 12 {
			t.Errorf("got %+v, want it down with 12 failures in a row", s)
		}
	})
}

func TestWorkersAreReplacedOneByOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := newTestAgent(), &farm{startTime: 20 * time.Second}
		r := a.serve(t, Spec{Command: workers("v1", 3)}, f.start)
		if err := r.Settled(t.Context()); err != nil {
			t.Fatal(err)
		}
		long := make(chan string, 1)
		go func() {
			reply, _ := a.request(t.Context(), "15m")
			long <- reply
		}()
		synctest.Wait()

		began := time.Now()
		r.Update(workers("v2", 3), false)
		for time.Since(began) < 70*time.Second {
			sent := time.Now()
			if _, err := a.request(t.Context(), "1s"); err != nil || time.Since(sent) > time.Second {
				t.Fatalf("during the replacement a request took %v: %v", time.Since(sent), err)
			}
		}
		if err := r.Settled(t.Context()); err != nil || time.Since(began) > 70*time.Second {
			t.Errorf("the long job delayed the replacement for %v: %v", time.Since(began), err)
		}
		if reply, _ := a.request(t.Context(), ""); reply != "v2" {
			t.Errorf("after the replacement: got %q, want v2", reply)
		}
		if reply := <-long; reply != "v1" {
			t.Errorf("the running job got %q, want v1", reply)
		}
		if synctest.Wait(); f.most != 4 || f.live != 3 {
			t.Errorf("got at most %d workers and %d left, want 4 and 3", f.most, f.live)
		}
	})
}

func TestOldCommandServesWhileTheNewOneCannotRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestAgent()
		r := a.serve(t, Spec{Command: workers("v1", 2)}, new(farm).start)
		_ = r.Settled(t.Context())
		r.Update(workers("broken", 2), false)
		if err := r.Settled(t.Context()); err == nil || !strings.Contains(err.Error(), "no such module; the previous command keeps serving") {
			t.Errorf("got %v, want the new command's error", err)
		}
		time.Sleep(time.Hour)
		if reply, err := a.request(t.Context(), ""); reply != "v1" || r.State().Outdated != 2 {
			t.Errorf("got %q, %v in the state %+v; want v1 from 2 outdated workers", reply, err, r.State())
		}
		r.Update(workers("v3", 2), false)
		err := r.Settled(t.Context())
		if reply, _ := a.request(t.Context(), ""); reply != "v3" || err != nil {
			t.Errorf("after the fix: got %q, %v; want v3", reply, err)
		}
	})
}

func TestOldWorkerIsRestartedWhileTheNewOneCannotRun(t *testing.T) {
	for _, line := range []string{"broken", "doomed"} {
		synctest.Test(t, func(t *testing.T) {
			a, f := newTestAgent(), &farm{startTime: 20 * time.Second, lifetime: 1}
			r := a.serve(t, Spec{Command: workers("v1", 1)}, f.start)
			_ = r.Settled(t.Context())
			r.Update(workers(line, 1), false)
			if err := r.Settled(t.Context()); err == nil {
				t.Errorf("the %s command has come up", line)
			}
			for range 3 {
				if reply, err := a.request(t.Context(), "crash"); errors.Is(err, unicast.ErrNoListener) {
					t.Errorf("while the %s command fails: got %q, %v; want the old one to serve", line, reply, err)
				}
			}
			r.Update(workers("v3", 1), false)
			err := r.Settled(t.Context())
			if synctest.Wait(); err != nil || f.live != 1 || f.most != 2 {
				t.Errorf("after the fix: got %v and %d workers of at most %d, want nil, 1 and 2", err, f.live, f.most)
			}
		})
	}
}

func TestWorkerThatDiesOfTheProbeComesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		r := newTestAgent().serve(t, Spec{Command: workers("picky", 1)}, (&farm{startTime: time.Second}).start)
		err := r.Settled(t.Context())
		if s := r.State(); err != nil || s.Failures != 0 || time.Since(began) > 5*time.Second {
			t.Errorf("got %v after %v in the state %+v, want it up within 5s without failures", err, time.Since(began), s)
		}
	})
}

func TestIdleWorkerMayExit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestAgent().serve(t, Spec{Command: workers("idle", 1)}, new(farm).start)
		time.Sleep(time.Hour)
		if s := r.State(); s.Failures != 0 {
			t.Errorf("got %+v, want no failures", s)
		}
	})
}

func TestOnlyAChangedCommandIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := workers("v1", 1)
		r := newTestAgent().serve(t, Spec{Command: c}, new(farm).start)
		c.Timeout = time.Minute
		if r.Update(c, false) || r.State().Timeout != time.Minute {
			t.Error("a new timeout restarts the worker, or does not apply")
		}
		if !r.Update(c, true) {
			t.Error("the worker was not replaced on demand")
		}
	})
}

// With a backlog waiting, workers exit after five messages, one crashes, and the command is replaced.
func TestSubscriptionOutlivesItsWorkers(t *testing.T) {
	for _, groups := range [][]string{nil, {"@g"}} {
		synctest.Test(t, func(t *testing.T) {
			c := parleytest.New(t)
			publisher, node := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b"})
			a, f := newTestAgent(), &farm{startTime: 20 * time.Second, lifetime: 5}
			if err := a.hub.Bind(node.Cluster, node.Topics, nil); err != nil {
				t.Fatal(err)
			}
			r := a.serve(t, Spec{Scope{Topics: []string{"t"}, Groups: groups, Subscribes: true}, workers("v1", 1)}, f.start)
			var want []string
			for i := range 20 {
				body := fmt.Sprint(1000+i, "ms")
				if i == 2 {
					body = "crash"
				} else {
					want = append(want, body)
				}
				if _, err := publisher.Topics.Publish(t.Context(), "t", []byte(body)); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(time.Minute)
			r.Update(workers("v2", 1), false)
			time.Sleep(5 * time.Minute)
			got := f.handled()
			if n := a.printed.Load(); groups == nil && n != 20 {
				t.Errorf("printed %d messages, want 20", n)
			}
			if groups != nil {
				slices.Sort(got)
			}
			if !slices.Equal(got, want) {
				t.Errorf("groups %q: handled %q, want %q", groups, got, want)
			}
		})
	}
}

// serveUntilGraceEnds starts a worker, calls send, and drains the worker with a grace period of 25 seconds.
func serveUntilGraceEnds(t *testing.T, a *testAgent, scope Scope, send func()) (handled int, _ error) {
	f := new(farm)
	ctx, stop := context.WithCancelCause(t.Context())
	r := newRunner(Spec{scope, workers("v1", 1)}, Config{
		Grace: 25 * time.Second, Warn: a.log, Print: func(api.Message) error { return nil },
		Attached: func(string) {
			send()
			time.AfterFunc(time.Second, func() { stop(ErrDrain) })
		},
	}, f.start)
	defer r.Close()
	err := r.Serve(ctx, a)
	return len(f.handled()), err
}

func TestEndOfGraceCountsTheLostQueue(t *testing.T) {
	for messages, want := range map[int]string{2: "<nil>", 10: "expired with 8 messages not handled (lost)"} {
		synctest.Test(t, func(t *testing.T) {
			node, a := parleytest.New(t).Start(parley.Config{Name: "a"}), newTestAgent()
			if err := a.hub.Bind(node.Cluster, node.Topics, nil); err != nil {
				t.Fatal(err)
			}
			handled, err := serveUntilGraceEnds(t, a, Scope{Topics: []string{"t"}, Subscribes: true}, func() {
				for range messages {
					if _, err := node.Topics.Publish(t.Context(), "t", []byte("10s")); err != nil {
						t.Error(err)
					}
				}
			})
			if handled != 2 || !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("handled %d of %d with the error %v, want 2 and %s", handled, messages, err, want)
			}
		})
	}
}

func TestEndOfGraceCountsARunningBroadcast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestAgent()
		_, err := serveUntilGraceEnds(t, a, Scope{}, func() {
			a.hub.TakeBroadcast(context.Background(), broadcast.Message{From: "n2", Body: []byte("10m")}, func(error) {})
		})
		if want := "1 message not handled (1 stopped while running)"; !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	})
}

func TestEndOfGraceCountsThePushes(t *testing.T) {
	for messages, want := range map[int]string{
		2:  "<nil>",
		10: "8 messages not handled (1 stopped while running, 7 kept for a minute for the next listener)",
	} {
		synctest.Test(t, func(t *testing.T) {
			a := newTestAgent()
			handled, err := serveUntilGraceEnds(t, a, Scope{}, func() {
				for range messages {
					a.hub.Take(t.Context(), unicast.Message{Kind: codec.KindPush, From: "n2", Body: []byte("10s")}, func(error) {})
				}
			})
			if handled != 2 || !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("handled %d of %d with the error %v, want 2 and %s", handled, messages, err, want)
			}
		})
	}
}

func TestEndOfGraceIsNotAnErrorIfSendersAreNotified(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, result := newTestAgent(), make(chan error, 1)
		_, err := serveUntilGraceEnds(t, a, Scope{}, func() {
			go func() {
				_, err := a.request(t.Context(), "1m")
				result <- err
			}()
		})
		if sender := <-result; err != nil || !errors.Is(sender, unicast.ErrNoResult) {
			t.Errorf("the listener returned %v and the sender got %v, want nil and ErrNoResult", err, sender)
		}
	})
}

// A wrapper such as "docker run -i" reads at each start, although the program behind it fails.
func TestCommandThatWasDownProvesItselfAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestAgent().serve(t, Spec{Command: workers("doomed", 1)}, new(farm).start)
		for range 100 {
			time.Sleep(minUptime / 3)
			r.Update(workers("doomed", 1), false)
			if err := r.Settled(t.Context()); err == nil {
				t.Fatalf("it counts as up in the state %+v", r.State())
			}
		}
	})
}

func TestSubscriptionWithSeveralPatterns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		publisher, node := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b"})
		a, f := newTestAgent(), new(farm)
		if err := a.hub.Bind(node.Cluster, node.Topics, nil); err != nil {
			t.Fatal(err)
		}
		publish := func(topic, body string, options ...pubsub.PublishOption) {
			if _, err := publisher.Topics.Publish(t.Context(), topic, []byte(body), options...); err != nil {
				t.Error(err)
			}
		}
		publish("orders.new", "1s", pubsub.Keep)
		r := a.serve(t, Spec{Scope{Topics: []string{"orders.*", "*.new", "alerts", "alerts"}, Subscribes: true, Limit: 5}, workers("v1", 1)}, f.start)
		time.Sleep(time.Minute)
		for i, topic := range []string{"alerts", "orders.new", "weather", "users.new", "orders.old", "alerts"} {
			publish(topic, fmt.Sprint(9-i, "s"))
		}
		if handlers := a.hub.Handlers(); len(handlers) != 1 || handlers[0].Command != "v1" {
			t.Errorf("got the handlers %+v, want only v1", handlers)
		}
		time.Sleep(time.Minute)
		if got := fmt.Sprint(f.handled()); got != "[1s 9s 8s 6s 5s]" || !r.Done() || len(node.Topics.Patterns()) > 0 {
			t.Errorf("handled %s with the patterns %q left, want [1s 9s 8s 6s 5s] and none", got, node.Topics.Patterns())
		}
	})
}

func TestReturnedMessageDoesNotCountTowardTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestAgent()
		r := a.serve(t, Spec{Scope{Limit: 3}, workers("v1", 1)}, (&farm{lifetime: 1}).start)
		for i := range 3 { // all but the first find that the worker has exited
			if r.Done() {
				t.Errorf("Done after %d messages, want 3", i)
			}
			if _, err := a.request(t.Context(), ""); err != nil {
				t.Error(err)
			}
		}
		if !r.Done() {
			t.Error("not Done after 3 messages")
		}
	})
}

func TestSuccessResetsConsecutiveFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestAgent()
		r := a.serve(t, Spec{Command: workers("v1", 1)}, new(farm).start)
		for i := range 2 * downAfter {
			_, _ = a.request(t.Context(), "crash")
			if _, err := a.request(t.Context(), ""); err != nil || r.State().FailuresInARow != 0 {
				t.Fatalf("after crash %d: got %v in the state %+v, want no failures in a row", i+1, err, r.State())
			}
		}
	})
}

// refusingAgent rejects all listeners.
type refusingAgent struct{ Source }

func (refusingAgent) Listen(context.Context, api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return func(yield func(api.ListenerEvent, error) bool) { yield(api.ListenerEvent{}, errors.New("forbidden")) }
}

func TestRejectedRunnerIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRunner(Spec{Command: workers("v1", 1)}, Config{}, new(farm).start)
		defer r.Close()
		err := r.Serve(t.Context(), refusingAgent{})
		time.Sleep(time.Minute)
		if s := r.State(); !s.Down || s.CameUp || s.Ready != 0 || s.Error != "forbidden" || s.Command != "v1" || r.Settled(t.Context()) != err {
			t.Errorf("got %+v, want it down with the agent's error", s)
		}
	})
}

// flakyAgent fails the first two answers.
type flakyAgent struct {
	Source
	answers int
}

func (a *flakyAgent) Answer(context.Context, string, uint64, api.Answer) error {
	a.answers++
	if a.answers <= 2 {
		return errors.New("too many open files")
	}
	return nil
}

func TestAnswerIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		agent := new(flakyAgent)
		newListener(Start(Spec{}, Config{Warn: func(string) {}}), agent).answer(t.Context(), 1, api.Answer{})
		if agent.answers != 3 {
			t.Errorf("got %d attempts, want 3", agent.answers)
		}
	})
}

func TestRetriesOfOneFatalJobLeaveTheWorkerInService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestAgent()
		r := a.serve(t, Spec{Command: workers("v1", 1)}, new(farm).start)
		crash := func(id string) {
			time.Sleep(2 * time.Second)
			if err := a.hub.HandleOutbox(t.Context(), nil, outbox.Message{ID: id, Topic: "t", Body: []byte("crash")}); err == nil {
				t.Errorf("job %s succeeded, want a crash", id)
			}
			synctest.Wait()
		}
		for range 10 {
			crash("bad")
		}
		if s := r.State(); s.Down || s.FailuresInARow != 1 || s.Failures != 10 {
			t.Errorf("after one job: got %+v, want it up with 1 failure in a row", s)
		}
		for i := range downAfter - 1 {
			crash(fmt.Sprint(i))
		}
		if s := r.State(); !s.Down || s.AtStart {
			t.Errorf("after %d jobs: got %+v, want it down", downAfter, s)
		}
	})
}
