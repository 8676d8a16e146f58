package server

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func (s *fakeAgent) Subscribe(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return s.Listen(ctx, opts)
}

// publish fails for the body "partial".
func (s *fakeAgent) publish(ctx context.Context, d api.Delivery) (api.Published, error) {
	p := api.Published{Topic: d.Topic, Nodes: 1, Complete: true}
	if d.Acked {
		p.Handled = []string{"a"}
	}
	if some := []string{"a"}; string(d.Body) == "partial" {
		p = api.Published{Handled: some, Lacking: some, Down: some, Denied: some, Similar: "t", Failed: map[string]api.Failure{"b": {Error: "why", Outcome: api.Unknown}}}
	}
	return p, s.record(ctx, "publish %+v %q", d.SendOptions, d.Body)
}

func (s *stream) expect(name, part string) (id string) {
	s.t.Helper()
	e, _ := s.next()
	if e.name != name || !strings.Contains(e.data, part) {
		s.t.Fatalf("%+v, want %s with %s", e, name, part)
	}
	return e.id
}

func TestTopicStreamResumes(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.history, l.resume = 3*bodyCost, time.Hour })
	const path = "/v1/topics/orders.*"
	publish := func(numbers ...uint64) {
		for _, n := range numbers {
			r.agent.records <- message(n, fmt.Sprint("m", n))
		}
	}
	s := r.stream(path)
	publish(1, 2)
	first := s.expect("message", `"m1"`)
	s.close()
	publish(3)
	s = r.stream(path, "Last-Event-ID: "+first)
	s.expect("message", `"m2"`)
	s.expect("message", `"m3"`)
	publish(4, 5)
	s.expect("message", `"m4"`)
	s.expect("message", `"m5"`)

	late := r.stream(path, "Last-Event-ID: "+first)
	late.expect("lagged", `"lost":2`)
	late.expect("message", `"m4"`)
	if e, ok := s.next(); ok {
		t.Errorf("the replaced stream got %+v, want it closed", e)
	}
	r.stream("/v1/topics/other", "Last-Event-ID: "+first).expect("lagged", "")
	if got := r.do("GET", "/v1/topics/orders.%3E", ""); got.status != 400 || !strings.Contains(got.body, "orders.*") {
		t.Errorf("got %+v, want 400 with a suggestion of orders.*", got)
	}
}

func TestFeedsShareTheirHistory(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.histories, l.resume = 2*bodyCost, time.Hour })
	r.stream("/v1/topics/quiet")
	r.agent.feed(make(chan api.ListenerEvent))
	s := r.stream("/v1/topics/t")
	r.agent.records <- message(1, "one")
	first := s.expect("message", "one")
	r.agent.records <- message(2, "two")
	s.expect("message", "two")
	r.stream("/v1/topics/t", "Last-Event-ID: "+first).expect("lagged", `"lost":1`)
}

func TestIdleFeedsAreBounded(t *testing.T) {
	t.Parallel()
	for resume, want := range map[time.Duration]int{0: 0, time.Hour: 1} {
		r := newRig(t, func(_ *HTTPConfig, l *limits) { l.streams, l.resume, l.alive = 1, resume, 5*time.Millisecond })
		for range 3 {
			r.stream("/v1/topics/t").close()
			testwait.For(t, "the stream has ended", func() bool { return r.g.Stats().Streams == 0 })
		}
		testwait.For(t, "the feeds have ended", func() bool {
			r.g.feeds.mu.Lock()
			defer r.g.feeds.mu.Unlock()
			return len(r.g.feeds.all) == want
		})
	}
}

// topics exercises the responses and events that are specific to topics.
func (w *specChecker) topics() {
	const publish = "POST " + pathTopic
	w.call(publish, 202, "?keep=true&require=true", "x")
	w.call(publish, 200, "?acked=true", "x")
	w.call(publish, 424, "?acked=true", "partial")
	records := make(chan api.ListenerEvent)
	defer w.agent.feed(w.agent.feed(records))
	s := w.watch("GET " + pathTopic)
	defer s.close()
	kept := message(1, "x")
	kept.Message.Kind = "kept"
	records <- kept
	w.event(s, "message")
	records <- api.ListenerEvent{Type: api.ListenerLagged, Lost: 1}
	w.event(s, "lagged")
	close(records)
	w.event(s, "fault")
}
