package hub

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// workerHub is a Hub with workers in the group @g.
type workerHub struct {
	*Hub
	t *testing.T
}

func withWorkerHub(t *testing.T, test func(*testing.T, workerHub)) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := groupHub()
		defer h.Close()
		test(t, workerHub{h, t})
	})
}

func (w workerHub) worker(process, topic string) *listener {
	l, _ := w.attach(api.ListenOptions{Topics: []string{topic}, Groups: []string{"@g"}, Answer: true, Slots: 4, Timeout: time.Minute, Process: process})
	return l
}

// storedID returns the message ID of a job whose dead letter was retried the given number of times.
func storedID(job, retries int) string {
	return fmt.Sprintf("n2/%016x%016x/%d", job, retries, job+retries)
}

func (w workerHub) startJob(group, topic, id string) <-chan error {
	done := make(chan error, 1)
	go func() { done <- w.HandleOutbox(w.t.Context(), nil, outbox.Message{ID: id, Group: group, Topic: topic}) }()
	synctest.Wait()
	return done
}

// receive returns the sequence number of the next message of l.
func (w workerHub) receive(l *listener) uint64 {
	w.t.Helper()
	for ev, ok := w.next(l); ok; ev, ok = w.next(l) {
		if ev.Type == api.ListenerMessage {
			return ev.Seq
		}
	}
	w.t.Fatal("the listener has no message")
	return 0
}

func (w workerHub) expect(result <-chan error, want error) {
	w.t.Helper()
	if err := <-result; !errors.Is(err, want) {
		w.t.Fatalf("got %v, want %v", err, want)
	}
}

func TestHungJobTakesOneSlot(t *testing.T) {
	for group, retry := range map[string]string{"": storedID(1, 0), "@g": storedID(1, 1)} {
		withWorkerHub(t, func(t *testing.T, w workerHub) {
			l := w.worker("p", "t")
			first := w.startJob(group, "t", storedID(1, 0))
			hung := w.receive(l)
			w.expect(first, unicast.ErrNoResult)
			for range 2 { // the job uses up one attempt per timeout
				w.expect(w.startJob(group, "t", retry), errStillRunning)
				w.expect(w.startJob(group, "t", retry), outbox.ErrNotNow)
				time.Sleep(time.Minute + stopTimeout)
				w.expect(w.startJob(group, "t", retry), unicast.ErrNoResult)
			}
			good := w.startJob(group, "t", storedID(2, 0))
			w.Answer(l.listenerID, w.receive(l), api.Answer{})
			w.expect(good, nil)

			other := w.worker("q", "t")
			w.startJob(group, "t", retry)
			w.receive(other)
			w.detach(other)

			w.Answer(l.listenerID, hung, api.Answer{Err: "late"})
			w.startJob(group, "t", retry)
			w.receive(l)
		})
	}
}

func TestOutcomeOfUnfinishedJob(t *testing.T) {
	withWorkerHub(t, func(t *testing.T, w workerHub) {
		drain := func(l *listener) { w.Answer(l.listenerID, api.SeqDrain, api.Answer{}) }
		abort := func(l *listener) { w.Answer(l.listenerID, api.SeqDrain, api.Answer{Verdict: api.Declined}) }
		answer := func(text string) func(*listener) {
			return func(l *listener) { w.Answer(l.listenerID, 1, api.Answer{Err: text}) }
		}
		timeOut := func(*listener) { time.Sleep(time.Minute + time.Second) }
		stopAgent := func(*listener) { w.ExpectShutdown() }
		killed := answer(wiretext.NoResult + "signal: terminated")
		for _, c := range []struct {
			name  string
			steps []func(*listener)
			want  string
		}{
			{"crash", []func(*listener){w.lose}, "crash"},
			{"cancel", []func(*listener){w.detach}, "interruption"},
			{"grace expires", []func(*listener){drain, abort}, "interruption"},
			{"killed while draining", []func(*listener){drain, w.lose}, "interruption"},
			{"command killed while draining", []func(*listener){drain, killed}, "interruption"},
			{"command killed", []func(*listener){killed}, "failure"},
			{"error while draining", []func(*listener){drain, answer("no good")}, "failure"},
			{"timeout", []func(*listener){timeOut, answer("canceled")}, "unreported failure"},
			{"shutdown after a timeout", []func(*listener){timeOut, drain, abort}, "unreported failure"},
			{"command killed while the agent stops", []func(*listener){stopAgent, killed}, "interruption"}, // must be last
		} {
			l := w.worker(c.name, c.name)
			result := w.startJob("@g", c.name, storedID(1, 0))
			w.receive(l)
			for _, step := range c.steps {
				step(l)
			}
			if err := <-result; outcomeOf(err) != c.want {
				t.Errorf("%s: got the outcome %q, want %q: %v", c.name, outcomeOf(err), c.want, err)
			}
		}
	})
}

// outcomeOf classifies an error of HandleOutbox as an inbox would.
func outcomeOf(err error) string {
	switch {
	case err == nil || errors.Is(err, outbox.ErrNotNow):
		return "no failure"
	case !errors.Is(err, unicast.ErrNoResult):
		return "failure"
	case errors.As(err, new(wiring.CrashError)):
		return "crash"
	case errors.Is(err, wiring.ErrInterrupted):
		return "interruption"
	}
	return "unreported failure"
}

func TestIsolationReservesOneProcess(t *testing.T) {
	withWorkerHub(t, func(t *testing.T, w workerHub) {
		l, sibling := w.worker("p", "a"), w.worker("p", "b")
		w.startJob("@g", "b", storedID(1, 0))
		reserved := make(chan func(), 1)
		go func() {
			release, _ := w.Isolate(t.Context(), storedID(2, 0), "@g", "a")
			reserved <- release
		}()
		synctest.Wait()
		if len(reserved) > 0 || !w.IsReserved("@g", "b") {
			t.Fatal("the reservation ignores the other listener of the process")
		}
		w.Answer(sibling.listenerID, w.receive(sibling), api.Answer{})
		release := <-reserved
		if _, err := w.Isolate(t.Context(), storedID(3, 0), "@g", "b"); !errors.Is(err, unicast.ErrBusy) {
			t.Errorf("isolating a second job: got %v, want ErrBusy", err)
		}
		w.expect(w.startJob("@g", "a", storedID(4, 0)), unicast.ErrBusy)
		w.expect(w.startJob("", "b", storedID(4, 0)), unicast.ErrBusy)
		submit(t, w.Hub, "@g", "b") // messages that are not stored still arrive
		w.receive(sibling)

		other := w.worker("q", "a")
		w.startJob("@g", "a", storedID(4, 0))
		w.receive(other)
		w.startJob("@g", "a", storedID(2, 0))
		w.Answer(l.listenerID, w.receive(l), api.Answer{})
		release()
		w.startJob("@g", "b", storedID(5, 0))
		w.receive(sibling)
	})
}

func TestHeldJobNeedsNoIsolation(t *testing.T) {
	withWorkerHub(t, func(t *testing.T, w workerHub) {
		_, _ = w.attach(api.ListenOptions{Groups: []string{"@g"}, Answer: true, Resume: "secret", Held: []string{storedID(1, 0)}})
		if _, err := w.Isolate(t.Context(), storedID(1, 0), "@g", "t"); !errors.Is(err, wiring.ErrWorkerSurvived) {
			t.Error(err)
		}
	})
}
