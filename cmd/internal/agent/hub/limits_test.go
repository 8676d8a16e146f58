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
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/unicast"
)

func TestMessagesBeyondSlotsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var mu sync.Mutex
		var given []api.ListenerEvent
		listenerID := ""
		w.attach(ctx, api.ListenOptions{Answer: true, Slots: 2}, func(r api.ListenerEvent) *api.Answer {
			mu.Lock()
			defer mu.Unlock()
			if r.Type == api.ListenerAttached {
				listenerID = r.ListenerID
			}
			if r.Type == api.ListenerMessage {
				given = append(given, r)
			}
			return nil
		})
		synctest.Wait()
		results := make(chan error, 5)
		for i := range 5 {
			go func() {
				_, err := w.Handle(t.Context(), mail(codec.KindRequest, "t", fmt.Sprint(i)))
				results <- err
			}()
		}
		for done := range 5 {
			synctest.Wait()
			mu.Lock()
			if want := min(2+done, 5); len(given) != want {
				t.Fatalf("after %d answers the listener got %d messages, want %d", done, len(given), want)
			}
			seq := given[done].Seq
			mu.Unlock()
			w.Answer(listenerID, seq, api.Answer{})
			if err := <-results; err != nil {
				t.Error(err)
			}
		}
	})
}

func TestWaitForAListenerStopsAtSendersDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var mu sync.Mutex
		var types []string
		w.attach(ctx, api.ListenOptions{Answer: true, Slots: 1}, func(r api.ListenerEvent) *api.Answer {
			mu.Lock()
			defer mu.Unlock()
			types = append(types, r.Type)
			return nil // never answer
		})
		synctest.Wait()
		for range 2 { // the listener gets the first request, and the second waits
			go func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, err := w.Handle(ctx, mail(codec.KindRequest, "t", "x")); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("got %v, want DeadlineExceeded", err)
				}
			}()
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		if want := []string{api.ListenerAttached, api.ListenerMessage, api.ListenerCancel}; !slices.Equal(types, want) {
			t.Errorf("the listener got events %q, want %q", types, want)
		}
	})
}

// A waiting message goes to another listener. A message that the detached listener had received fails, because it may
// have been handled.
func TestListenerDetachesWithMessagesPending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, leave := context.WithCancel(t.Context())
		w.attach(ctx, api.ListenOptions{Answer: true, Slots: 1}, func(api.ListenerEvent) *api.Answer { return nil })
		synctest.Wait()

		type result struct {
			reply string
			err   error
		}
		first, second := make(chan result, 1), make(chan result, 1)
		ask := func(body string, to chan result) {
			reply, err := w.Handle(t.Context(), mail(codec.KindRequest, "t", body))
			to <- result{string(reply), err}
		}
		go ask("1", first)
		synctest.Wait()
		go ask("2", second)
		synctest.Wait()

		ctx2, cancel := context.WithCancel(t.Context())
		defer cancel()
		w.attach(ctx2, api.ListenOptions{Answer: true, Topics: []string{"t"}}, replyWith("b"))
		if r := <-second; r.err != nil || r.reply != "b 2" {
			t.Errorf("waiting request: got %+v, want the reply b 2", r)
		}
		leave()
		if r := <-first; !errors.Is(r.err, errListenerGone) {
			t.Errorf("request held by the detached listener: got %+v, want errListenerGone", r)
		}
	})
}

func TestLastListenerDetachesWithMessagesWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, leave := context.WithCancel(t.Context())
		w.attach(ctx, api.ListenOptions{Answer: true, Slots: 1}, func(api.ListenerEvent) *api.Answer { return nil })
		synctest.Wait()
		go w.Handle(t.Context(), mail(codec.KindRequest, "t", "keeps it busy"))
		synctest.Wait()
		request, send := make(chan error, 1), make(chan error, 1)
		go func() { _, err := w.Handle(t.Context(), mail(codec.KindRequest, "t", "r")); request <- err }()
		go func() { _, err := w.Handle(t.Context(), mail(codec.KindSend, "t", "s")); send <- err }()
		synctest.Wait()
		leave()
		if err := <-request; !errors.Is(err, unicast.ErrNoListener) {
			t.Errorf("request: got %v, want ErrNoListener", err)
		}
		if err := <-send; err != nil {
			t.Errorf("send: got %v, want nil", err)
		}
		if got := w.printedLines(); !slices.Equal(got, []string{"send s"}) {
			t.Errorf("printed %q, want send s", got)
		}
	})
}

func TestListenerDetachesAtItsMessageLimit(t *testing.T) {
	for _, answer := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			w := newTestHub()
			var mu sync.Mutex
			var types []string
			gone := w.attach(t.Context(), api.ListenOptions{Answer: answer, Slots: 9, Limit: 2}, func(r api.ListenerEvent) *api.Answer {
				mu.Lock()
				defer mu.Unlock()
				types = append(types, r.Type)
				return &api.Answer{}
			})
			synctest.Wait()
			for i := range 3 {
				if _, err := w.Handle(t.Context(), mail(codec.KindSend, "t", fmt.Sprint(i))); err != nil {
					t.Error(err)
				}
			}
			<-gone
			want := []string{api.ListenerAttached, api.ListenerMessage, api.ListenerMessage, api.ListenerEnd}
			if !slices.Equal(types, want) {
				t.Errorf("answer %v: got events %q, want %q", answer, types, want)
			}
			if got := w.printedLines(); !slices.Equal(got, []string{"send 2"}) {
				t.Errorf("answer %v: the agent printed %q, want what came after the limit", answer, got)
			}
		})
	}
}

// A printing listener that does not read blocks no sender, and is notified of how many messages it missed.
func TestSlowPrintingListener(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		resume := make(chan struct{})
		var mu sync.Mutex
		lost, heard := 0, 0
		w.attach(ctx, api.ListenOptions{}, func(r api.ListenerEvent) *api.Answer {
			if r.Message != nil && r.Seq == 1 {
				<-resume
			}
			mu.Lock()
			defer mu.Unlock()
			lost += r.Lost
			if r.Message != nil {
				heard++
			}
			return &api.Answer{}
		})
		synctest.Wait()
		const mib, n = 1 << 20, 20
		var wg sync.WaitGroup
		for range n {
			wg.Go(func() {
				_, err := w.Handle(t.Context(), unicast.Message{Kind: codec.KindSend, Topic: "t", Body: make([]byte, mib)})
				if err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}
		// The listener has one message, six are queued, and the agent printed the rest.
		if got := len(w.printedLines()); got != n-7 {
			t.Errorf("the agent printed %d, want %d", got, n-7)
		}
		close(resume)
		wg.Wait()
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		if heard != 7 || lost != n-7 {
			t.Errorf("the listener received %d and missed %d, want 7 and %d", heard, lost, n-7)
		}
	})
}

// A stalled printing listener blocks pushes only once and gossip never. Its queue is bounded even when the messages
// are empty.
func TestStalledListenerDoesNotBlockSenders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		w.attach(ctx, api.ListenOptions{}, func(api.ListenerEvent) *api.Answer {
			<-ctx.Done()
			return nil
		})
		synctest.Wait()
		returned := make(chan struct{})
		const n = queueBytes/512 + 100
		go func() {
			defer close(returned)
			for range n {
				w.push("n2", "", "")
				w.TakeBroadcast(t.Context(), broadcast.Message{From: "n2"}, func(error) {})
			}
		}()
		time.Sleep(stallTimeout)
		synctest.Wait()
		select {
		case <-returned:
		default:
			t.Fatal("a stalled listener blocks pushes and broadcasts")
		}
		if len(w.printedLines()) == 0 {
			t.Error("the queue accepts an unlimited number of empty messages")
		}
	})
}

func TestSlowListenerThrottlesPushesAndMissesNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		const pushes = 40
		got := 0
		gone := w.attach(ctx, api.ListenOptions{}, func(r api.ListenerEvent) *api.Answer {
			if r.Type == api.ListenerMessage {
				got++
				time.Sleep(stallTimeout / 2)
			}
			return &api.Answer{}
		})
		var last <-chan error
		for range pushes {
			last = w.push("n2", "", strings.Repeat("x", api.MaxMessage))
		}
		if err := <-last; err != nil {
			t.Error(err)
		}
		cancel()
		if <-gone; got != pushes {
			t.Errorf("the listener got %d pushes, want %d", got, pushes)
		}
	})
}

// The total memory queued for stalled listeners is bounded, and a shared body counts once. Every listener can still
// queue one message, and a listener that reads gets all messages.
func TestTotalQueueMemoryIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		const listeners, size = 20, 1 << 20
		topics := func(i int) []string { return []string{fmt.Sprint("own", i), "all"} }
		var gone []<-chan struct{}
		for i := range listeners {
			gone = append(gone, w.attach(ctx, api.ListenOptions{Topics: topics(i)}, func(r api.ListenerEvent) *api.Answer {
				if r.Type == api.ListenerMessage {
					<-ctx.Done()
				}
				return nil
			}))
		}
		heard := 0
		w.attach(t.Context(), api.ListenOptions{}, func(r api.ListenerEvent) *api.Answer {
			if r.Type != api.ListenerMessage {
				return nil
			}
			heard++
			return &api.Answer{}
		})
		synctest.Wait()
		push := func(topic string) {
			w.push("n2", topic, strings.Repeat("x", size))
			synctest.Wait()
		}
		held := func() int {
			w.Hub.mu.Lock()
			defer w.Hub.mu.Unlock()
			return w.copyMemory.Held()
		}
		for range 2 {
			push("all")
		}
		if got := held(); got != 2*(size+listeners*messageBytes) {
			t.Errorf("two shared messages hold %d bytes, want %d", got, 2*(size+listeners*messageBytes))
		}
		for i := range listeners {
			for range 8 {
				push(fmt.Sprint("own", i))
			}
		}
		if got := held(); got > copiesBytes || got < copiesBytes-2*size {
			t.Errorf("the queues hold %d bytes, want just under %d", got, copiesBytes)
		}
		late, stop := context.WithCancel(t.Context())
		gone = append(gone, w.attach(late, api.ListenOptions{Topics: []string{"late"}}, func(r api.ListenerEvent) *api.Answer {
			if r.Type == api.ListenerMessage {
				<-late.Done()
			}
			return nil
		}))
		synctest.Wait()
		before := held()
		push("late")
		push("late")
		if got := held(); got != before+size+messageBytes {
			t.Errorf("a listener attached at the limit holds %d bytes, want one message", got-before)
		}
		if want := 2 + 8*listeners + 2; heard != want {
			t.Errorf("the reading listener got %d messages, want %d", heard, want)
		}
		cancel()
		stop()
		for _, g := range gone {
			<-g
		}
		if got := held(); got != 0 {
			t.Errorf("%d bytes are held after the listeners detached, want 0", got)
		}
	})
}

func TestClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		gone := w.attach(t.Context(), api.ListenOptions{Answer: true}, func(api.ListenerEvent) *api.Answer { return nil })
		synctest.Wait()
		got := make(chan error, 1)
		go func() { _, err := w.Handle(t.Context(), mail(codec.KindRequest, "t", "x")); got <- err }()
		synctest.Wait()
		w.Close()
		if err := <-got; !errors.Is(err, ErrStopping) {
			t.Errorf("request in progress: got %v, want ErrStopping", err)
		}
		<-gone
		for _, err := range w.Listen(t.Context(), "n", api.ListenOptions{}) {
			if err == nil {
				t.Error("a closed hub accepted a listener")
			}
		}
		w.Answer("nobody", 1, api.Answer{}) // a late answer is ignored
	})
}

func TestMatchTopic(t *testing.T) {
	for _, c := range []struct {
		pattern, topic string
		want           bool
	}{
		{"*", "", true}, {"*", "anything", true},
		{"a", "a", true}, {"a", "ab", false}, {"", "", true}, {"", "a", false},
		{"orders.*", "orders.new", true}, {"orders.*", "orders.new.big", true}, {"orders.*", "orders.", true},
		{"orders.*", "orders", false}, {"orders.*", "ordersnew", false},
		{"orders*", "orders.new", true}, {"orders.*.new", "orders.eu.new", true}, {"orders.*.new", "orders.eu.de.new", false},
	} {
		if got := matchAny([]string{c.pattern}, c.topic); got != c.want {
			t.Errorf("matchAny(%q, %q) = %v, want %v", c.pattern, c.topic, got, c.want)
		}
	}
}
