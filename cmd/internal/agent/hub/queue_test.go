package hub

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// simulate runs test in simulated time, on a hub that prints nothing.
func simulate(t *testing.T, test func(t *testing.T, w *testHub)) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		w.mode, w.member = PrintOff, fakeMembership{}
		defer w.Close()
		test(t, w)
	})
}

func (w *testHub) withSlots(slots int, topics ...string) *listener {
	l, _ := w.Hub.attach(api.ListenOptions{Topics: topics, Answer: true, Slots: slots})
	return l
}

// take returns the events that are ready for l.
func take(h *Hub, l *listener) (all []api.ListenerEvent) {
	for {
		ev, ok := h.next(l)
		if !ok {
			return all
		}
		all = append(all, ev)
		if ev.Type == api.ListenerEnd {
			return all
		}
	}
}

// text joins the bodies of message events and the types of other events.
func text(events []api.ListenerEvent) string {
	var words []string
	for _, ev := range events {
		switch ev.Type {
		case api.ListenerMessage:
			words = append(words, string(ev.Message.Body))
		case api.ListenerLagged:
			words = append(words, fmt.Sprint("lagged:", ev.Lost))
		default:
			words = append(words, ev.Type)
		}
	}
	return strings.Join(words, " ")
}

// answerAll answers every message that l receives, and returns the text of its events.
func (w *testHub) answerAll(l *listener) string {
	var all []api.ListenerEvent
	for {
		events := take(w.Hub, l)
		all = append(all, events...)
		if len(events) == 0 || events[len(events)-1].Type == api.ListenerEnd {
			return text(all)
		}
		for _, ev := range events {
			if ev.Type == api.ListenerMessage {
				w.Answer(l.listenerID, ev.Seq, api.Answer{})
			}
		}
	}
}

func (w *testHub) pushAll(from, topic string, bodies ...string) (results []<-chan error) {
	for _, body := range bodies {
		results = append(results, w.push(from, topic, body))
	}
	return results
}

func (w *testHub) described(l *listener) Handler {
	all := w.Handlers()
	return all[slices.IndexFunc(all, func(h Handler) bool { return h.ListenerID == l.listenerID })]
}

func expect[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func TestEachListenerKeepsASendersOrder(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		both, other := w.withSlots(8, "a", "b"), w.withSlots(1, "c")
		w.push("n2", "a", "1")
		w.push("n2", "b", "2")
		w.push("n3", "b", "x")
		w.push("n2", "c", "3")
		w.push("n2", "a", "4")
		first := take(w.Hub, both)
		expect(t, "first batch", text(first), "1 x")
		expect(t, "the other listener", w.answerAll(other), "3")
		w.Answer(both.listenerID, first[0].Seq, api.Answer{Err: "failed"})
		expect(t, "later", w.answerAll(both), "2 4")
	})
}

func TestBroadcastsWaitOnlyForTheirListener(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		slow, quick := w.withSlots(8, "slow"), w.withSlots(1, "quick")
		var results []error
		for i, topic := range []string{"slow", "slow", "quick"} {
			m := broadcast.Message{From: "n2", Topic: topic, Body: []byte(fmt.Sprint(i))}
			w.TakeBroadcast(t.Context(), m, func(err error) { results = append(results, err) })
		}
		expect(t, "the slow listener", text(take(w.Hub, slow)), "0")
		expect(t, "the quick listener", w.answerAll(quick), "2")

		results = nil
		for range 2 * queueBytes / api.MaxMessage {
			w.TakeBroadcast(t.Context(), broadcast.Message{From: "n2", Topic: "slow", Body: make([]byte, api.MaxMessage)}, func(err error) { results = append(results, err) })
		}
		if len(results) != 9 || !errors.Is(results[0], unicast.ErrBusy) {
			t.Errorf("beyond the queue limit: got %v, want 9 results that start with ErrBusy", results)
		}
	})
}

func TestFrozenListenerLeavesItsTopicToAnother(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		frozen, healthy := w.withSlots(4, "t"), w.withSlots(1, "t")
		w.pushAll("n2", "t", "1", "2", "3", "4")
		expect(t, "the healthy listener", w.answerAll(healthy), "2 3 4")
		w.SetFrozen(frozen.listenerID, true)
		w.pushAll("n3", "t", "5", "6")
		expect(t, "once the other is known to be frozen", w.answerAll(healthy), "5 6")
		expect(t, "FrozenSince is zero", w.described(frozen).FrozenSince.IsZero(), false)
		w.detach(healthy)
		w.push("n3", "t", "7")
		expect(t, "the frozen one", text(take(w.Hub, frozen)), "1")
		w.SetFrozen(frozen.listenerID, false)
		expect(t, "after its thaw", w.answerAll(frozen), "7")
	})
}

func TestFrozenListenerOffersNoSlotToItsGroup(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l := oneSlot(w.Hub, "t", "@g")
		slots := w.Slots("@g", "t")
		for _, frozen := range []bool{true, false} {
			w.SetFrozen(l.listenerID, frozen)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, err := slots.Acquire(ctx)
			cancel()
			expect(t, "its group finds no slot", err != nil, frozen)
		}
	})
}

func TestReturnedPushIsNotDeliveredOutOfOrder(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		first, second := w.withSlots(1, "t"), w.withSlots(1, "t")
		w.pushAll("n2", "t", "1", "2")
		expect(t, "the second listener", w.answerAll(second), "2")
		_ = w.Report(first.listenerID, api.ListenerReport{})
		w.Answer(first.listenerID, take(w.Hub, first)[0].Seq, api.Answer{Verdict: api.Returned, Err: "the worker has ended"})
		expect(t, "the second listener", w.answerAll(second), "")
		_ = w.Report(first.listenerID, api.ListenerReport{Slots: 1})
		expect(t, "the first listener", w.answerAll(first), "1")
	})
}

func TestFullQueueBlocksOnlyItsSender(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		memory := budget.New(512 << 20)
		_ = w.Bind(fakeMembership{}, nil, memory)
		slow, other := w.withSlots(1, "slow"), w.withSlots(1, "other")
		const pushes = 30
		body := strings.Repeat("x", api.MaxMessage)
		queued := make(chan struct{}, pushes)
		go func() {
			for range pushes {
				w.push("n2", "slow", body)
				queued <- struct{}{}
			}
		}()
		synctest.Wait()
		expect(t, "pushes taken", len(queued), queueBytes/api.MaxMessage)
		expect(t, "it is reported as full", w.described(slow).Full, true)
		expect(t, "the node's budget has them", memory.Used() > queueBytes*3/4, true)
		w.push("n3", "other", "1")
		expect(t, "another listener", w.answerAll(other), "1")
		w.push("n3", "slow", body) // this would block if the flood could keep other senders out

		handled := 0
		for range pushes + 1 {
			handled += strings.Count(w.answerAll(slow), body)
			synctest.Wait()
		}
		expect(t, "handled", handled, pushes+1)
		expect(t, "memory in use", memory.Used(), 0)
	})
}

func TestStalledOutputDoesNotBlockListeners(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		resume, print := make(chan struct{}), w.print
		w.mode = PrintOn
		w.print = func(ctx context.Context, m api.Message) error {
			<-resume
			return print(ctx, m)
		}
		l := w.withSlots(1, "t")
		printed := w.pushAll("n2", "u", "1", "2")
		w.push("n2", "t", "3")
		expect(t, "the listener", w.answerAll(l), "3")
		close(resume)
		expect(t, "the result", <-printed[1], nil)
		expect(t, "printed", fmt.Sprint(w.printedLines()), "[push 1 push 2]")
	})
}

func TestAcceptedSendExpiresInTheQueue(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l := w.withSlots(1)
		w.push("n2", "t", "1")
		var result error
		w.Take(t.Context(), unicast.Message{Kind: codec.KindSend, Expires: time.Now().Add(time.Second)}, func(err error) { result = err })
		time.Sleep(time.Minute)
		expect(t, "handled", w.answerAll(l), "1")
		expect(t, "the result", result, unicast.ErrExpired)
	})
}

func TestDrainingListenerGetsQueuedPushes(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l := w.withSlots(1, "t")
		w.pushAll("n2", "t", "1", "2", "3")
		awaited := submit(t, w.Hub, "", "t")
		w.Answer(l.listenerID, api.SeqDrain, api.Answer{})
		if err := <-awaited; !errors.Is(err, unicast.ErrNoListener) {
			t.Errorf("send that the sender can retry: got %v, want ErrNoListener", err)
		}
		late := w.push("n2", "t", "4")
		expect(t, "the draining listener", w.answerAll(l), "1 2 3 end")
		w.detach(l)
		looker, _ := w.Hub.attach(api.ListenOptions{})
		time.Sleep(recoveryTimeout - time.Second)
		expect(t, "a printing listener", w.answerAll(looker), "")
		expect(t, "its successor", w.answerAll(w.withSlots(1, "t")), "4")
		expect(t, "the result", <-late, nil)
	})
}

func TestDrainLeavesItsQueueToASuccessor(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		old := w.withSlots(1, "a", "b")
		w.pushAll("n2", "a", "1", "2", "3")
		w.push("n2", "b", "4")
		successor := w.withSlots(1, "a")
		w.Answer(old.listenerID, api.SeqDrain, api.Answer{})
		expect(t, "the old listener", w.answerAll(old), "1 4 end")
		expect(t, "its successor", w.answerAll(successor), "2 3")
	})
}

func TestDrainLeavesNothingToAFrozenListener(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		old := w.withSlots(1, "t")
		w.SetFrozen(w.withSlots(1, "t").listenerID, true)
		w.pushAll("n2", "t", "1", "2", "3")
		w.Answer(old.listenerID, api.SeqDrain, api.Answer{})
		expect(t, "the draining listener", w.answerAll(old), "1 2 3 end")
	})
}

func TestReturnedMessageDoesNotCountTowardTheLimit(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l, _ := w.Hub.attach(api.ListenOptions{Answer: true, Limit: 1})
		w.pushAll("n2", "t", "1", "2")
		w.Answer(l.listenerID, take(w.Hub, l)[0].Seq, api.Answer{Verdict: api.Returned, Err: "the worker has ended"})
		expect(t, "it then gets", w.answerAll(l), "1 end")
	})
}

func TestAnswerNowCopiesTheReply(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l := w.withSlots(1)
		replies := make(chan []byte)
		go func() {
			reply, _ := w.Handle(t.Context(), mail(codec.KindRequest, "t", ""))
			replies <- reply
		}()
		synctest.Wait()
		buffer := []byte("tea")
		w.AnswerNow(l.listenerID, take(w.Hub, l)[0].Seq, api.Answer{Reply: buffer}, nil)
		copy(buffer, "the next frame")
		expect(t, "the reply", string(<-replies), "tea")
	})
}

func TestAbortedDrainReportsRemainingMessages(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l := w.withSlots(1, "t")
		results := w.pushAll("n2", "t", "1", "2", "3")
		take(w.Hub, l)
		w.Answer(l.listenerID, api.SeqDrain, api.Answer{})
		w.Answer(l.listenerID, api.SeqDrain, api.Answer{Verdict: api.Declined})
		expect(t, "its last events", text(take(w.Hub, l)), "lagged:2 end")
		expect(t, "the push that ran", <-results[0], errListenerGone)
		expect(t, "listeners", w.Size(), 0)
		began := time.Now()
		if err := <-results[2]; !errors.Is(err, unicast.ErrNoListener) || time.Since(began) != recoveryTimeout {
			t.Errorf("without a successor: got %v after %v, want ErrNoListener after recoveryTimeout", err, time.Since(began))
		}
	})
}

func TestPushesWaitForThePrintersSuccessor(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		old, _ := w.Hub.attach(api.ListenOptions{})
		seen := w.push("n2", "t", "1")
		take(w.Hub, old)
		w.push("n2", "t", "2")
		w.detach(old)
		expect(t, "a push that it may have printed", <-seen, errListenerGone)
		w.push("n2", "t", "3")
		successor, _ := w.Hub.attach(api.ListenOptions{})
		expect(t, "its successor", w.answerAll(successor), "2 3")
	})
}

func TestShutdownCountsPushesForDetachedListenerAsLost(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		gone, working := w.withSlots(1, "a"), w.withSlots(1, "b")
		w.detach(gone)
		w.pushAll("n2", "a", "1", "2")
		w.pushAll("n2", "b", "3", "4", "5")
		w.Drain()
		w.push("n2", "nobody", "6")
		w.Answer(working.listenerID, take(w.Hub, working)[0].Seq, api.Answer{Err: "its own failure"})
		expect(t, "the attached listener", w.answerAll(working), "4 5")
		expect(t, "lost", w.Lost(), 2)
	})
}

func TestDetachedListenersAreForgotten(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		w.detach(w.withSlots(1, "t"))
		w.push("n2", "t", "1")
		for i := range 10 * maxEnded {
			w.detach(w.withSlots(1, fmt.Sprint("reply", i)))
		}
		expect(t, "remembered", len(w.index.byID), maxEnded)
		expect(t, "the successor of the first", w.answerAll(w.withSlots(1, "t")), "1")
		time.Sleep(recoveryTimeout)
		synctest.Wait()
		expect(t, "remembered later", len(w.index.byID), 1)
	})
}

func TestTimeoutOfAClient(t *testing.T) {
	for name, c := range map[string]struct {
		answer *api.Answer // the answer to the cancel event
		took   time.Duration
		want   string
	}{
		"it stops":          {&api.Answer{Err: "cancelled"}, time.Minute, "exceeded its listener's timeout of 1m0s"},
		"it still finishes": {&api.Answer{}, time.Minute, "<nil>"},
		"it is frozen":      {nil, time.Minute + stopTimeout, errListenerStuck.Error()},
	} {
		simulate(t, func(t *testing.T, w *testHub) {
			l, _ := w.Hub.attach(api.ListenOptions{Answer: true, Timeout: time.Minute})
			w.push("n2", "t", "1")
			time.Sleep(time.Minute / 2)
			w.answerAll(l) // the time of an earlier message must not count
			began := time.Now()
			done := make(chan error, 1)
			go func() { done <- w.HandleOutbox(t.Context(), nil, outbox.Message{}) }()
			synctest.Wait()
			job := take(w.Hub, l)[0]
			time.Sleep(time.Minute - time.Second)
			expect(t, "events before the timeout", text(take(w.Hub, l)), "")
			time.Sleep(time.Second)
			synctest.Wait()
			if !slices.ContainsFunc(take(w.Hub, l), func(r api.ListenerEvent) bool { return r.Seq == job.Seq && r.Reason != "" }) {
				t.Errorf("%s: the client got no cancel event", name)
			}
			if c.answer != nil {
				w.Answer(l.listenerID, job.Seq, *c.answer)
			}
			if err := <-done; !strings.Contains(fmt.Sprint(err), c.want) || errors.Is(err, outbox.ErrNotNow) || time.Since(began) != c.took {
				t.Errorf("%s: got %v after %v, want %s after %v", name, err, time.Since(began), c.want, c.took)
			}
		})
	}
}

func TestDetachedPrinterDoesNotBlockSenders(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		_ = w.Bind(fakeMembership{}, nil, budget.New(512<<20))
		look, _ := w.Hub.attach(api.ListenOptions{})
		w.detach(look)
		began, body := time.Now(), strings.Repeat("x", api.MaxMessage)
		for range queueBytes / api.MaxMessage {
			w.push("n2", "t", body)
		}
		expect(t, "a push beyond its queue is rejected", <-w.push("n2", "t", body) != nil, true)
		expect(t, "the sender has waited", time.Since(began), 0)
		successor, _ := w.Hub.attach(api.ListenOptions{})
		expect(t, "its successor gets", len(take(w.Hub, successor)), queueBytes/api.MaxMessage-1)
	})
}
