package hub

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func TestDeciderDependsOnListeners(t *testing.T) {
	with := func(h *Hub, opts api.ListenOptions) *listener {
		l, _ := h.attach(opts)
		return l
	}
	printer := func(h *Hub) { with(h, api.ListenOptions{Groups: []string{"@g"}}) }
	watcher := func(h *Hub) { with(h, api.ListenOptions{Watch: true}) }
	handler := func(h *Hub) { oneSlot(h, "t") }
	downHandler := func(h *Hub) {
		_ = h.Report(oneSlot(h, "t").listenerID, api.ListenerReport{Down: true})
	}
	drainingHandler := func(h *Hub) { h.Answer(oneSlot(h, "t").listenerID, api.SeqDrain, api.Answer{}) }
	endedHandler := func(h *Hub) { h.detach(oneSlot(h, "t")) }
	configured := func(s Scope) func(*Hub) { return func(h *Hub) { h.Reserve([]Scope{s}) } }
	type present = []func(*Hub)
	for name, c := range map[string]struct {
		present present
		group   string
		want    decider
	}{
		"nothing":                     {want: byAgent},
		"a watcher":                   {present: present{watcher}, want: byAgent},
		"a printer":                   {present: present{printer}, want: byPrinters},
		"a printer and a handler":     {present: present{printer, handler}, want: byHandlers},
		"one handler up and one down": {present: present{downHandler, handler}, want: byHandlers},
		"a handler that is down":      {present: present{printer, downHandler}, want: byAwayHandler},
		"a handler that drains":       {present: present{printer, drainingHandler}, want: byAwayHandler},
		"a detached handler":          {present: present{printer, endedHandler}, want: byPrinters},
		"a configured handler":        {present: present{printer, configured(Scope{Topics: []string{"t"}})}, want: byAwayHandler},
		"one for all topics":          {present: present{printer, configured(Scope{})}, want: byAwayHandler},
		"one for another topic":       {present: present{printer, configured(Scope{Topics: []string{"u"}})}, want: byPrinters},
		"a group without listeners":   {present: present{handler}, group: "@g", want: byNobody},
		"a handler outside the group": {present: present{printer, downHandler, configured(Scope{})}, group: "@g", want: byPrinters},
		"a configured handler in it":  {present: present{printer, configured(Scope{Groups: []string{"@g"}})}, group: "@g", want: byAwayHandler},
	} {
		h, _ := groupHub()
		for _, add := range c.present {
			h.Check(api.KindSend, c.group, "t") // fill the topic cache, which the change must invalidate
			add(h)
		}
		h.mu.Lock()
		got := h.decideLocked(h.audienceOfLocked(c.group, "t"), api.KindSend, unclaimed)
		h.mu.Unlock()
		if got != c.want || (h.Check(api.KindSend, c.group, "t") == nil) != c.want.delivers() {
			t.Errorf("with %s: got decider %d, want %d; Check returned %v", name, got, c.want, h.Check(api.KindSend, c.group, "t"))
		}
		h.Close()
	}
}

func TestPrintingAFailingJobDoesNotHandleIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		w.mode = PrintOff
		job := outbox.Message{ID: "n2/s/1", From: "n2", Topic: "t"}
		w.attach(t.Context(), api.ListenOptions{Answer: true, Limit: 1}, func(api.ListenerEvent) *api.Answer {
			return &api.Answer{Verdict: api.NotNow, Err: "no database"}
		})
		looked := w.attach(t.Context(), api.ListenOptions{Topics: allTopics, Limit: 1}, replyWith(""))
		for range 2 { // both listeners have detached by the second attempt
			if err := w.HandleOutbox(t.Context(), nil, job); !errors.Is(err, outbox.ErrNotNow) {
				t.Errorf("got %v, want ErrNotNow", err)
			}
			<-looked
			synctest.Wait()
		}
	})
}

func TestListenerWithOverlappingPatternsGetsOneCopy(t *testing.T) {
	h, _ := groupHub()
	defer h.Close()
	l, _ := h.attach(api.ListenOptions{Topics: []string{"a.*", "a.b", "a.b", "*.b"}, Watch: true})
	h.Take(t.Context(), push("n2", "a.b", ""), func(error) {})
	if got := take(h, l); len(got) != 1 {
		t.Errorf("got %d copies, want 1", len(got))
	}
}

func BenchmarkRequestBesideListeners(b *testing.B) {
	for _, others := range []int{0, 2000} {
		b.Run(fmt.Sprint(others), func(b *testing.B) {
			w := newTestHub()
			w.member = fakeMembership{}
			for i := range others {
				l := oneSlot(w.Hub, fmt.Sprint("*.device", i), fmt.Sprint("@g", i))
				w.Slots(l.opts.Groups[0], fmt.Sprint("a.device", i))
			}
			gone := w.attach(b.Context(), api.ListenOptions{Topics: []string{"t"}, Answer: true}, replyWith(""))
			defer func() { <-gone }()
			defer w.Close()
			for b.Loop() {
				if r := w.deliver(newMessage(b.Context(), api.Message{Kind: api.KindRequest, Topic: "t"})); r.err != nil {
					b.Fatal(r.err)
				}
			}
		})
	}
}

func TestPrinterDoesNotHandleMessageOfDetachedHandler(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		handler := w.withSlots(1, "t")
		printer, _ := w.Hub.attach(api.ListenOptions{})
		done := submit(t, w.Hub, "", "t")
		w.answerAll(printer)
		w.detach(handler) // before the handler receives the message
		expect(t, "a second copy", len(take(w.Hub, printer)), 0)
		if err := <-done; !errors.Is(err, unicast.ErrNoListener) {
			t.Errorf("got %v, want ErrNoListener", err)
		}
	})
}
