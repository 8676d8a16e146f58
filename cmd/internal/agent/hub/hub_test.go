package hub

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/unicast"
)

// testHub is a Hub that records what it prints.
type testHub struct {
	*Hub
	mu      sync.Mutex
	printed []string
}

func newTestHub() *testHub {
	w := &testHub{}
	w.Hub = New(Config{Mode: PrintOn, Print: func(_ context.Context, m api.Message) error {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.printed = append(w.printed, m.Kind+" "+string(m.Body))
		return nil
	}})
	return w
}

func (w *testHub) printedLines() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.printed)
}

// attach starts a listener that answers each message with the result of fn. A nil result leaves the message
// unanswered.
func (w *testHub) attach(ctx context.Context, opts api.ListenOptions, fn func(api.ListenerEvent) *api.Answer) (gone <-chan struct{}) {
	events := w.Listen(ctx, "n", opts)
	done := make(chan struct{})
	go func() {
		defer close(done)
		var listenerID string
		for ev, err := range events {
			if err != nil {
				return
			}
			if ev.Type == api.ListenerAttached {
				listenerID = ev.ListenerID
			}
			if a := fn(ev); a != nil && ev.Type == api.ListenerMessage {
				w.Answer(listenerID, ev.Seq, *a)
			}
		}
	}()
	return done
}

func replyWith(s string) func(api.ListenerEvent) *api.Answer {
	return func(r api.ListenerEvent) *api.Answer {
		if r.Message == nil {
			return nil
		}
		return &api.Answer{Reply: []byte(s + " " + string(r.Message.Body))}
	}
}

func mail(kind codec.Kind, topic, body string) unicast.Message {
	return unicast.Message{Kind: kind, From: "n2", Topic: topic, Body: []byte(body)}
}

func push(from, topic, body string) unicast.Message {
	return unicast.Message{Kind: codec.KindPush, From: from, Topic: topic, Body: []byte(body)}
}

// push delivers a push as the mailbox does, and returns a channel for its result.
func (w *testHub) push(from, topic, body string) <-chan error {
	done := make(chan error, 1)
	w.Take(context.Background(), push(from, topic, body), func(err error) { done <- err })
	return done
}

func TestWithoutListenersAgentPrintsAllButRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		for _, kind := range []codec.Kind{codec.KindSend, codec.KindPush} {
			if _, err := w.Handle(t.Context(), mail(kind, "t", "x")); err != nil {
				t.Errorf("%v: %v", kind, err)
			}
		}
		if err := w.HandleBroadcast(t.Context(), broadcast.Message{From: "n2", Body: []byte("x")}); err != nil {
			t.Error(err)
		}
		if _, err := w.Handle(t.Context(), mail(codec.KindRequest, "t", "x")); !errors.Is(err, unicast.ErrNoListener) {
			t.Errorf("request: got %v, want ErrNoListener", err)
		}
		if got := w.printedLines(); !slices.Equal(got, []string{"send x", "push x", "broadcast x"}) {
			t.Errorf("printed %q, want the send, the push and the broadcast", got)
		}
	})
}

func TestPrinterFails(t *testing.T) {
	broken := errors.New("disk full")
	h := New(Config{Mode: PrintOn, Print: func(context.Context, api.Message) error { return broken }})
	if _, err := h.Handle(t.Context(), mail(codec.KindSend, "t", "x")); !errors.Is(err, broken) {
		t.Errorf("send that could not be printed: got %v, want the print error", err)
	}
}

func TestPrintingListeners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		var mu sync.Mutex
		heard := map[string][]string{}
		keep := func(who string) func(api.ListenerEvent) *api.Answer {
			return func(r api.ListenerEvent) *api.Answer {
				if r.Message == nil {
					return nil
				}
				mu.Lock()
				defer mu.Unlock()
				heard[who] = append(heard[who], r.Message.Kind+" "+string(r.Message.Body))
				return &api.Answer{}
			}
		}
		w.attach(ctx, api.ListenOptions{}, keep("all"))
		w.attach(ctx, api.ListenOptions{Topics: []string{"orders.*", "x"}}, keep("orders"))
		synctest.Wait()

		for _, m := range []unicast.Message{
			mail(codec.KindSend, "orders.new", "1"), mail(codec.KindPush, "x", "2"), mail(codec.KindSend, "orders", "3"),
		} {
			if _, err := w.Handle(t.Context(), m); err != nil {
				t.Error(err)
			}
		}
		// A request is printed too, but printing does not answer it.
		if _, err := w.Handle(t.Context(), mail(codec.KindRequest, "x", "4")); !errors.Is(err, unicast.ErrNoListener) {
			t.Errorf("request: got %v, want ErrNoListener", err)
		}
		synctest.Wait()
		cancel()
		synctest.Wait()
		if want := []string{"send 1", "push 2", "send 3", "request 4"}; !slices.Equal(heard["all"], want) {
			t.Errorf("the listener for all topics got %q, want %q", heard["all"], want)
		}
		if want := []string{"send 1", "push 2", "request 4"}; !slices.Equal(heard["orders"], want) {
			t.Errorf("the listener for orders got %q, want %q", heard["orders"], want)
		}
		if got := w.printedLines(); got != nil {
			t.Errorf("the agent printed %q, want nothing", got)
		}
		// The listeners have detached, so the agent prints again.
		if _, err := w.Handle(t.Context(), mail(codec.KindSend, "x", "5")); err != nil {
			t.Error(err)
		}
		if got := w.printedLines(); !slices.Equal(got, []string{"send 5"}) {
			t.Errorf("the agent printed %q, want send 5", got)
		}
	})
}

// A listener that fails to print or detaches has not handled the message.
func TestPrintingListenerFails(t *testing.T) {
	for _, how := range []string{"says so", "goes away"} {
		synctest.Test(t, func(t *testing.T) {
			w := newTestHub()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			w.attach(ctx, api.ListenOptions{}, func(r api.ListenerEvent) *api.Answer {
				if r.Message == nil {
					return nil
				}
				if how == "goes away" {
					cancel()
					return nil
				}
				return &api.Answer{Err: "terminal closed"}
			})
			synctest.Wait()
			if _, err := w.Handle(t.Context(), mail(codec.KindSend, "t", "x")); err != nil {
				t.Error(err)
			}
			if got := w.printedLines(); !slices.Equal(got, []string{"send x"}) {
				t.Errorf("%s: the agent printed %q, want send x", how, got)
			}
		})
	}
}

func TestAnsweringListenersAreUsedRoundRobin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for _, who := range []string{"a", "b", "c"} {
			w.attach(ctx, api.ListenOptions{Answer: true, Slots: 1}, replyWith(who))
		}
		w.attach(ctx, api.ListenOptions{Answer: true, Topics: []string{"other"}}, replyWith("other"))
		synctest.Wait()
		count := map[string]int{}
		for i := range 30 {
			reply, err := w.Handle(t.Context(), mail(codec.KindRequest, "t", fmt.Sprint(i)))
			if err != nil {
				t.Fatal(err)
			}
			who, body, _ := strings.Cut(string(reply), " ")
			if body != fmt.Sprint(i) {
				t.Errorf("message %d was answered %q", i, reply)
			}
			count[who]++
		}
		if count["a"] != 10 || count["b"] != 10 || count["c"] != 10 || len(count) != 3 {
			t.Errorf("got message counts %v, want 10 each for a, b and c", count)
		}
		if w.printedLines() != nil {
			t.Error("the agent printed what was answered")
		}
	})
}

func TestListenerErrorReachesTheSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		w.attach(ctx, api.ListenOptions{Answer: true}, func(api.ListenerEvent) *api.Answer { return &api.Answer{Err: "no such order"} })
		synctest.Wait()
		for _, kind := range []codec.Kind{codec.KindSend, codec.KindRequest} {
			if _, err := w.Handle(t.Context(), mail(kind, "t", "x")); err == nil || err.Error() != "no such order" {
				t.Errorf("%v: got %v, want no such order", kind, err)
			}
		}
	})
}

// Without FIFO order, a steady stream of messages could starve some until they time out.
func TestWaitingMessagesKeepTheirOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const messages = 50
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		release := make(chan struct{})
		var got, want []string
		gone := w.attach(ctx, api.ListenOptions{Answer: true}, func(r api.ListenerEvent) *api.Answer {
			if r.Message != nil {
				<-release
				got = append(got, string(r.Message.Body))
			}
			return &api.Answer{}
		})
		var senders sync.WaitGroup
		for i := range messages {
			want = append(want, fmt.Sprint(i))
			senders.Go(func() { w.Handle(ctx, mail(codec.KindRequest, fmt.Sprint("t", i%2), fmt.Sprint(i))) })
			synctest.Wait()
		}
		close(release)
		senders.Wait()
		cancel()
		<-gone
		if !slices.Equal(got, want) {
			t.Errorf("got order %v, want %v", got, want)
		}
	})
}
