package hub

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
)

// subscribe starts a node and subscribes on it. It returns the node and the subscriber's listener ID.
func (w *testHub) subscribe(t *testing.T, opts api.ListenOptions, fn func(api.ListenerEvent)) (node *parley.Node, listenerID string) {
	node = parleytest.New(t).Start(parley.Config{Name: "a"})
	if err := w.Bind(node.Cluster, node.Topics, nil); err != nil {
		t.Fatal(err)
	}
	attached := make(chan string)
	go func() {
		for ev := range w.Subscribe(t.Context(), "a", opts) {
			if ev.Type == api.ListenerAttached {
				attached <- ev.ListenerID
			} else {
				fn(ev)
			}
		}
	}()
	return node, <-attached
}

// countingSink is a fake stream connection. It counts messages and records the sequence number of each mark.
type countingSink struct {
	messages atomic.Int32
	marks    chan uint64
}

func (s *countingSink) Offer(uint64, *api.Message, *flush.Batch) bool { return false }
func (s *countingSink) Abandon() int                                  { return 0 }
func (s *countingSink) AnswersMarks() bool                            { return false }
func (s *countingSink) AwaitWritten(context.Context) bool             { return true }

func (s *countingSink) Put(_ context.Context, ev api.ListenerEvent) bool {
	s.messages.Add(1)
	if ev.Seq != 0 {
		s.marks <- ev.Seq
	}
	return true
}

func TestStreamAdvancesAsMarksAreAnswered(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		const messages, window = 3 * maxMarks, maxMarks
		sink := &countingSink{marks: make(chan uint64, messages)}
		node, listenerID := w.subscribe(t, api.ListenOptions{Topics: []string{"t"}, Sink: sink}, func(api.ListenerEvent) {})
		for range messages {
			if _, err := node.Topics.Publish(t.Context(), "t", make([]byte, markBytes)); err != nil {
				t.Fatal(err)
			}
		}
		for answered := 0; answered < messages; answered += window {
			time.Sleep(time.Second)
			expect(t, "messages", int(sink.messages.Load()), answered+window)
			for range len(sink.marks) {
				w.Answer(listenerID, <-sink.marks, api.Answer{})
			}
		}
	})
}

func TestFrozenSubscriberGetsNoGroupMessages(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		var got atomic.Int32
		opts := api.ListenOptions{Topics: []string{"t"}, Groups: []string{"@g"}, Answer: true}
		node, listenerID := w.subscribe(t, opts, func(api.ListenerEvent) { got.Add(1) })
		w.SetFrozen(listenerID, true)
		if _, err := node.Topics.Publish(t.Context(), "t", nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		expect(t, "messages while it is frozen", got.Load(), 0)
		w.SetFrozen(listenerID, false)
		time.Sleep(time.Minute)
		expect(t, "messages after its thaw", got.Load(), 1)
	})
}

func TestSuspendedSubscriberDoesNotKeepAMessage(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		node, listenerID := w.subscribe(t, api.ListenOptions{Topics: []string{"t"}, Answer: true, Paused: true}, func(api.ListenerEvent) {})
		_ = w.Report(listenerID, api.ListenerReport{Slots: 1, Timeout: time.Minute})
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		began := time.Now()
		receipt, _ := node.Topics.Publish(ctx, "t", nil, pubsub.Acked)
		if err := receipt.Failed["a"]; err == nil || !strings.Contains(err.Error(), "may be suspended") || time.Since(began) > 2*time.Minute {
			t.Errorf("got %v after %v, want a suspension error within 2 minutes", err, time.Since(began))
		}
	})
}
