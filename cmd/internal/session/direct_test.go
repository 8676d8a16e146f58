package session_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/api/apitest"
	"github.com/parley-mesh/parley/cmd/internal/frame"
	"github.com/parley-mesh/parley/cmd/internal/session"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/flush"
	"github.com/parley-mesh/parley/unicast"
)

// fakeFastPath takes all messages, and leaves the completion of calls to the test.
type fakeFastPath struct {
	session.FastPath
	calls chan unicast.Completion
	quiet chan context.Context
}

func (d fakeFastPath) StartCall(_ context.Context, _ *unicast.Call, _ *api.Delivery, _ time.Duration, then unicast.Completion, _ *flush.Batch) bool {
	d.calls <- then
	return true
}

func (d fakeFastPath) PublishQuiet(ctx context.Context, _ string, _ codec.Headers, _ []byte) (bool, error) {
	d.quiet <- ctx
	return true, nil
}

func (d fakeFastPath) PushQuiet(ctx context.Context, _, _ string, _ codec.Headers, _ []byte) (bool, error) {
	d.quiet <- ctx
	return true, nil
}

// serveFastPath is serveFake with a fakeFastPath.
func serveFastPath(t *testing.T, deliver deliverFunc) (p *peer, d fakeFastPath, end func() string) {
	d = fakeFastPath{calls: make(chan unicast.Completion), quiet: make(chan context.Context)}
	p, end = serveFakeWith(t, hello, deliver, func(c *session.Config) { c.FastPath = d })
	return p, d, end
}

func TestHeadersAndOptionsTakeTheFastPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, fast, _ := serveFastPath(t, func(_ context.Context, d api.Delivery) (api.Result, error) {
			t.Errorf("%+v has taken the slow path", d)
			return api.Result{}, nil
		})
		p.say(`{"type":"request","ref":1,"node":"b","headers":{"a":"b"},"wait":true,"ttl":"1s","key":"k","idempotent":true}`)
		(<-fast.calls).Complete(nil, "", nil, nil)
		p.hear(frame.TypeResult)
		p.say(`{"type":"publish","topic":"t","headers":{"a":"b"}}`)
		<-fast.quiet
		p.say(`{"type":"push","node":"b","headers":{"a":"b"}}`)
		<-fast.quiet
	})
}

func TestPushesShareOnlyAnEqualLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, fast, _ := serveFastPath(t, nil)
		const push = `{"type":"push","node":"b","timeout":%q}` + "\n"
		p.say(push+push+push+push, "2s", "2s", "1s", "3s")
		if first, second := <-fast.quiet, <-fast.quiet; first != second {
			t.Error("each push has its own context")
		}
		for _, want := range []time.Duration{time.Second, 3 * time.Second} {
			if deadline, _ := (<-fast.quiet).Deadline(); time.Until(deadline) != want {
				t.Errorf("a push has %v, want %v", time.Until(deadline), want)
			}
		}
	})
}

// The server, which has a budget for them, takes over the keyed messages of a client that has gone.
func TestSessionEndsBeforeItsKeyedAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isTakenOver atomic.Bool
		p, fast, end := serveFastPath(t, func(ctx context.Context, d api.Delivery) (api.Result, error) {
			isTakenOver.Store(d.First != nil)
			return api.Result{}, ctx.Err()
		})
		p.say(`{"type":"send","ref":1,"node":"b","key":"k"}`)
		attempt := <-fast.calls
		end()
		if !isTakenOver.Load() {
			t.Error("Deliver has not got the attempt")
		}
		attempt.Complete(nil, "", nil, nil)
	})
}

// An answer can free the slot before the hub has learnt of the cancel.
func TestCancelledListenerGetsNoFurtherPush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := new(fakeHub)
		p, _ := serveFakeWith(t, hello, nil, func(c *session.Config) { c.Agent = h })
		h.onCancel = func(sink api.Sink) {
			if sink.Offer(1, &api.Message{Kind: api.KindPush}, nil) {
				t.Error("it has taken a push, which is lost with it")
			}
		}
		p.say(`{"type":"listen","ref":1,"answer":true}`)
		p.hear(frame.TypeAttached)
		p.say(`{"type":"cancel","ref":1}`)
		p.hear(frame.TypeEnd)
	})
}

// acceptingFastPath completes every call successfully, so it hides no missing check.
type acceptingFastPath struct{ session.FastPath }

func (acceptingFastPath) StartCall(_ context.Context, _ *unicast.Call, _ *api.Delivery, _ time.Duration, then unicast.Completion, _ *flush.Batch) bool {
	go then.Complete(nil, "", nil, nil)
	return true
}

func TestFastPathValidatesOptions(t *testing.T) {
	for _, c := range apitest.OptionCases(t) {
		t.Run(c.Kind+" with "+c.Name, func(t *testing.T) {
			slowPath := func(_ context.Context, d api.Delivery) (api.Result, error) {
				err := d.CheckOptions(d.Kind)
				if err == nil && (d.Kind == api.KindSend || d.Kind == api.KindRequest) {
					t.Error("a valid call took the slow path")
				}
				return api.Result{Receipt: api.Receipt{Members: 1, Handled: []string{"b"}}}, err
			}
			p, _ := serveFakeWith(t, hello, slowPath, func(cfg *session.Config) { cfg.FastPath = acceptingFastPath{} })
			p.say("%s", c.Frame(nil))
			if c.WantAt("frame") != apitest.Rejected {
				p.hear(frame.TypeResult)
			} else if f := p.hear(frame.TypeFault); f.Error.Code != api.CodeUsage {
				t.Errorf("got %+v, want a usage error", f.Error)
			}
		})
	}
}
