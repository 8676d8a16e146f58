package unicast_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// grouped is a directory in which every node whose name starts with "w" is in every group.
type grouped struct{ *directory }

func (d grouped) Generation(any) *atomic.Uint64 { return &d.w.generation }
func (d grouped) InGroup(string) bool           { return strings.HasPrefix(d.name, "w") }

func (d grouped) GroupsChanged() <-chan struct{} {
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	return d.w.changed
}

func (d grouped) GroupMembers(string) (names []string, err error) {
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	for name := range d.w.nodes {
		if strings.HasPrefix(name, "w") {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, nil
}

// A slotted is a Handler whose jobs are limited by slots, unless slots is nil.
type slotted struct {
	unicast.Handler
	slots *unicast.Slots
}

func (h slotted) Slots(_, _ string) *unicast.Slots { return h.slots }

func (h slotted) GroupLoad(string) (slots, running int, queues []*unicast.Slots) {
	if h.slots != nil {
		queues = append(queues, h.slots)
	}
	return 0, 0, queues
}

// A starter adapts a Handler to a Starter. It counts the calls of Start and Handle.
type starter struct {
	slotted
	start            func(p wiring.Pending, m *unicast.Message, b *flush.Batch) bool
	started, handled atomic.Int64
}

func (s *starter) Handle(ctx context.Context, m unicast.Message) ([]byte, error) {
	s.handled.Add(1)
	return s.slotted.Handle(ctx, m)
}

func (s *starter) Start(p wiring.Pending, m *unicast.Message, b *flush.Batch) bool {
	s.started.Add(1)
	return s.start(p, m, b)
}

// polling returns a Starter that runs h in a goroutine, and cancels h's context when Pending.Err reports an error.
func polling(h slotted) *starter {
	return &starter{slotted: h, start: func(p wiring.Pending, m *unicast.Message, _ *flush.Batch) bool {
		msg := *m
		msg.Body = bytes.Clone(m.Body)
		ctx, cancel := context.WithCancelCause(context.Background())
		results := make(chan func(), 1)
		go func() {
			reply, err := h.Handle(ctx, msg)
			results <- func() { p.Finish(reply, err, nil) }
		}()
		go func() {
			defer cancel(nil)
			for tick := time.Tick(25 * time.Millisecond); ; {
				select {
				case finish := <-results:
					finish()
					return
				case <-tick:
					if err := p.Err(); err != nil {
						cancel(err)
					}
				}
			}
		}()
		return true
	}}
}

// echoing returns a Starter that answers within Start.
func echoing(slots *unicast.Slots) *starter {
	return &starter{slotted: slotted{echo, slots}, start: func(p wiring.Pending, m *unicast.Message, b *flush.Batch) bool {
		p.Finish(m.Body, nil, b)
		return true
	}}
}

type completed struct {
	reply, member string
	err           error
}

// completions is a Completion that sends its results to a channel.
type completions chan completed

func (c completions) Complete(reply []byte, member string, err error, _ *flush.Batch) {
	c <- completed{string(reply), member, err}
}

// A requestFunc starts a request on topic "t". It returns a channel for the result and a function that cancels the
// request.
type requestFunc func(t testing.TB, ctx context.Context, m *unicast.Messenger, to, body string, timeout time.Duration, o wiring.CallOptions) (completions, func())

func byRequest(_ testing.TB, ctx context.Context, m *unicast.Messenger, to, body string, timeout time.Duration, o wiring.CallOptions) (completions, func()) {
	result := make(completions, 1)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	go func() {
		defer cancel()
		var member string
		reply, err := m.Request(ctx, to, "t", []byte(body), append(optionsOf(o), unicast.ReportNode(&member))...)
		if !protocol.IsGroup(to) {
			member = ""
		}
		result.Complete(reply, member, err, nil)
	}()
	return result, cancel
}

// optionsOf converts the options of Start to the equivalent options of Request.
func optionsOf(o wiring.CallOptions) []unicast.CallOption {
	var options []unicast.CallOption
	if o.Key != "" {
		options = append(options, unicast.Key(o.Key))
	}
	if o.TTL > 0 {
		options = append(options, unicast.TTL(o.TTL))
	}
	if o.Idempotent {
		options = append(options, unicast.Idempotent)
	}
	return options
}

func byStart(t testing.TB, ctx context.Context, m *unicast.Messenger, to, body string, timeout time.Duration, o wiring.CallOptions) (completions, func()) {
	result, c := make(completions, 2), new(wiring.Call)
	if !friend.Of(m).Start(ctx, c, codec.KindRequest, to, "t", []byte(body), timeout, o, result, nil) {
		t.Error("Start declined the call")
		result.Complete(nil, "", errors.New("declined"), nil)
	}
	return result, c.Cancel
}

// A flood keeps a number of requests outstanding, and checks that each reply echoes its request.
type flood struct {
	t    testing.TB
	m    *unicast.Messenger
	to   string
	idle chan *floodCall
}

type floodCall struct {
	wiring.Call
	f    *flood
	body []byte
}

func (c *floodCall) Complete(reply []byte, _ string, err error, _ *flush.Batch) {
	if err != nil || !bytes.Equal(reply, c.body) {
		c.f.t.Errorf("got a reply of %d bytes for a request of %d and error %v, want an echo", len(reply), len(c.body), err)
	}
	c.f.idle <- c
}

func newFlood(t testing.TB, m *unicast.Messenger, to string, outstanding, size int) *flood {
	f := &flood{t, m, to, make(chan *floodCall, outstanding)}
	for i := range outstanding {
		f.idle <- &floodCall{f: f, body: bytes.Repeat([]byte{byte(i)}, size)}
	}
	for range 2 { // the first opens the connection
		if _, err := m.Request(within(t), to, "t", make([]byte, size)); err != nil {
			t.Fatal(err)
		}
	}
	return f
}

// run makes n requests, and waits for their results.
func (f *flood) run(n int) {
	var b flush.Batch
	for range n {
		if len(f.idle) == 0 {
			b.Flush()
		}
		c := <-f.idle
		c.body[0]++
		if !friend.Of(f.m).Start(context.Background(), &c.Call, codec.KindRequest, f.to, "t", c.body, waitLimit, wiring.CallOptions{}, c, &b) {
			f.t.Fatal("Start declined the call")
		}
	}
	b.Flush()
	all := make([]*floodCall, cap(f.idle))
	for i := range all {
		all[i] = <-f.idle
	}
	for _, c := range all {
		f.idle <- c
	}
}
