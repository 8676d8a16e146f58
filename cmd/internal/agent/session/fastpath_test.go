package session_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A timeout of more than an hour keeps a call off the sender's fast path.
const fastTimeout, slowPathTimeout = "1h", "2h"

// runOptionScenarios makes requests with various options, and returns every response that the caller receives.
func runOptionScenarios(a, b *agent, timeout string) (responses []string) {
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 1)
	ask := func(p *peer, topic, fields, body string) {
		p.send(`{"type":"request","ref":1,"node":"b","topic":%q,"timeout":%q,%s,"size":%d}`+"\n%s", topic, timeout, fields, len(body), body)
	}
	note := func(f frame.FromAgent) { responses = append(responses, string(f.Append(f.Reply))) }

	// A keyed message outlives a cancel, and its slot in the window is reused.
	ask(caller, "t", `"key":"1"`, "x")
	held := service.expect(frame.TypeMessage)
	caller.send(`{"type":"cancel","ref":1}`)
	note(caller.expectFault(api.CodeCanceled, api.Unknown))
	ask(caller, "t", `"key":"1"`, "other")
	note(caller.expectFault(api.CodeKeyReused, api.NotDelivered))
	ask(caller, "t", `"key":"1"`, "x")
	service.answer(held, []byte("one"))
	note(caller.expect(frame.TypeResult))

	// A keyed message also outlives its connection. Another message expires in the queue behind it.
	gone := a.connect()
	ask(gone, "t", `"key":"2"`, "x")
	held = service.expect(frame.TypeMessage)
	gone.conn.Close()
	ask(caller, "t", `"ttl":"100ms"`, "x")
	note(caller.expectFault(api.CodeTimeout, api.NotDelivered))
	service.answer(held, []byte("two"))
	ask(caller, "t", `"key":"2"`, "x")
	note(caller.expect(frame.TypeResult))

	// The rejection of the second message shows that the first was rejected too and is waiting for a listener.
	ask(caller, "later", `"wait":true,"key":"3","headers":{"a":"b"}`, "x")
	ask(caller, "later", `"idempotent":true`, "overwrites")
	note(caller.expectFault(api.CodeNoListener, api.NotDelivered))
	service.send(`{"type":"listen","ref":2,"topics":["later"],"answer":true}`)
	service.expect(frame.TypeAttached)
	late := service.expect(frame.TypeMessage)
	service.answer(late, fmt.Append(late.Message.Body, late.Message.Headers))
	note(caller.expect(frame.TypeResult))

	ask(caller, "never", `"wait":true`, "x")
	caller.send(`{"type":"cancel","ref":1}`)
	responses = append(responses, string(caller.expect(frame.TypeFault).Error.Code)) // the outcome depends on timing, so record only the code

	ask(caller, "t", `"owner":"o"`, "x")
	note(caller.expectFault(api.CodeUsage, api.NotDelivered))
	ask(caller, "t", `"node":"@g","key":"4"`, "x")
	note(caller.expectFault(api.CodeUsage, api.NotDelivered))
	return responses
}

func TestFastAndSlowPathsAgree(t *testing.T) {
	t.Parallel()
	play := func(timeout string) []string {
		a := startAgent(t, "a")
		return runOptionScenarios(a, startAgent(t, "b", "--join", a.info.Addr), timeout)
	}
	if fast, slow := play(fastTimeout), play(slowPathTimeout); !slices.Equal(fast, slow) {
		t.Errorf("the paths differ; fast:\n%s\nslow:\n%s", fast, slow)
	}
}

// Each call gets exactly one response, its own, no matter when it is cancelled.
func TestCancelRacesWithAnAttempt(t *testing.T) {
	a, b := startPair(t)
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 4)
	random := testwait.Rand(t.Name())
	for i := range uint64(100) {
		caller.send(`{"type":"request","ref":%d,"node":"b","topic":"t","timeout":"1h","key":"%[1]d","body":"%[1]d"}`, i)
		m := service.expect(frame.TypeMessage)
		service.answer(m, m.Message.Body)
		for range random.IntN(3) {
			service.sync()
		}
		caller.send(`{"type":"cancel","ref":%d}`, i)
		got := caller.expect(frame.TypeResult, frame.TypeFault)
		isCanceled := got.Error != nil && got.Error.Code == api.CodeCanceled
		if got.Ref != frame.NumberRef(i) || !isCanceled && string(got.Reply) != fmt.Sprint(i) {
			t.Fatalf("call %d: got %+v, want its own reply or a cancellation", i, got)
		}
	}
	caller.sync()
}

func TestQuietMessagesKeepOrderAndHeadersAcrossPaths(t *testing.T) {
	a, b := startPair(t)
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 4)
	service.send(`{"type":"subscribe","ref":2,"topic":"t"}`)
	service.expect(frame.TypeAttached)
	for head, option := range map[string]string{`"push","node":"b"`: `"wait":true`, `"publish"`: `"require":true`} {
		var frames []byte
		var want []string
		for i := range 50 {
			frames = fmt.Appendf(frames, `{"type":%[1]s,"topic":"t","headers":{"n":"%[2]d"},"size":1}`+"\na\n"+
				`{"type":%[1]s,"topic":"t","size":1}`+"\nb\n"+
				`{"type":%[1]s,"topic":"t","headers":{"n":"%[2]d"},%[3]s,"timeout":"1h","size":1}`+"\nc\n", head, i, option)
			want = append(want, fmt.Sprint("a", i), "b", fmt.Sprint("c", i))
		}
		caller.write(frames)
		for _, want := range want {
			m := service.expect(frame.TypeMessage)
			if got := string(m.Message.Body) + m.Message.Headers.Get("n"); got != want {
				t.Fatalf("%s: got %s, want %s", head, got, want)
			}
			if m.Seq != 0 {
				service.answer(m, nil)
			}
		}
	}
}

// fakeFastPath accepts all messages, and lets the test complete the calls.
type fakeFastPath struct {
	session.FastPath
	calls chan wiring.Completion
	quiet chan context.Context
}

func (d fakeFastPath) StartCall(_ context.Context, _ *wiring.Call, _ *api.Delivery, _ time.Duration, then wiring.Completion, _ *flush.Batch) bool {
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

func (fakeFastPath) TryPush(node, _ string, _ []byte) bool { return node != "full" }

func (fakeFastPath) TryPublish(context.Context, string, codec.Headers, []byte) (api.Published, bool, error) {
	return api.Published{}, true, nil
}

// serveFastPath is serveFake with a fakeFastPath.
func serveFastPath(t *testing.T, deliver deliverFunc) (p *peer, d fakeFastPath, end func() string) {
	d = fakeFastPath{calls: make(chan wiring.Completion), quiet: make(chan context.Context)}
	p, end = serveFakeWith(t, hello, deliver, func(c *session.Config) { c.FastPath = d })
	return p, d, end
}

func TestHeadersAndOptionsTakeTheFastPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, fast, _ := serveFastPath(t, func(_ context.Context, d api.Delivery) (api.Result, error) {
			t.Errorf("%+v has taken the slow path", d)
			return api.Result{}, nil
		})
		p.send(`{"type":"request","ref":1,"node":"b","headers":{"a":"b"},"wait":true,"ttl":"1s","key":"k","idempotent":true}`)
		(<-fast.calls).Complete(nil, "", nil, nil)
		p.expect(frame.TypeResult)
		p.send(`{"type":"publish","topic":"t","headers":{"a":"b"}}`)
		<-fast.quiet
		p.send(`{"type":"push","node":"b","headers":{"a":"b"}}`)
		<-fast.quiet
	})
}

const helloUnordered = `{"type":"hello","raw":true,"unordered":true}`

func TestPublishWaitsOnlyForTheQuietOnesThatItMustFollow(t *testing.T) {
	for _, c := range []struct {
		hello, topic string
		waits        bool
	}{{helloUnordered, "other", false}, {helloUnordered, "slow", true}, {hello, "other", true}} {
		synctest.Test(t, func(t *testing.T) {
			fast := fakeFastPath{quiet: make(chan context.Context)}
			deliver := func(context.Context, api.Delivery) (api.Result, error) { return api.Result{}, nil }
			p, _ := serveFakeWith(t, c.hello, deliver, func(cfg *session.Config) { cfg.FastPath = fast })
			p.send(`{"type":"publish","topic":"slow"}`)
			p.send(`{"type":"publish","ref":1,"topic":%q}`, c.topic)
			go func() {
				time.Sleep(time.Second)
				<-fast.quiet
			}()
			began := time.Now()
			p.expect(frame.TypeResult)
			if waited := time.Since(began) > 0; waited != c.waits {
				t.Errorf("%+v: waited is %v", c, waited)
			}
		})
	}
}

func TestOnlyPlainUnorderedPushesTakeTheFastPath(t *testing.T) {
	for name, c := range map[string]struct {
		hello, fields string
		isSlow        bool
	}{
		"plain":    {helloUnordered, `"node":"b"`, false},
		"declined": {helloUnordered, `"node":"full"`, true},
		"headers":  {helloUnordered, `"node":"b","headers":{"a":"b"}`, true},
		"option":   {helloUnordered, `"node":"b","wait":true`, true},
		"ordered":  {hello, `"node":"b"`, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var isSlow atomic.Bool
				deliver := func(context.Context, api.Delivery) (api.Result, error) {
					isSlow.Store(true)
					return api.Result{}, nil
				}
				p, _ := serveFakeWith(t, c.hello, deliver, func(cfg *session.Config) { cfg.FastPath = fakeFastPath{} })
				p.send(`{"type":"push","ref":1,%s}`, c.fields)
				if got := p.expect(frame.TypeResult); got.Ref != frame.NumberRef(1) || got.Outcome != api.OutcomeQueued {
					t.Errorf("got %+v, want the outcome queued for ref 1", got)
				}
				if isSlow.Load() != c.isSlow {
					t.Errorf("took the slow path: %t, want %t", isSlow.Load(), c.isSlow)
				}
			})
		})
	}
}

func TestConfirmedPushesKeepOrderAcrossPathsAndNoticeALostListener(t *testing.T) {
	a, b := startPair(t)
	caller, service := a.connectWith(helloUnordered), b.connect()
	serve(caller, service, "b", 4)
	const count = 60
	for i := range count {
		options := []string{``, ``, `"wait":true,`}[i%3]
		caller.send(`{"type":"push","ref":1,"node":"b","topic":"t",%s"body":"%d"}`, options, i)
		caller.expect(frame.TypeResult)
	}
	for i := range count {
		m := service.expect(frame.TypeMessage)
		if got := string(m.Message.Body); got != fmt.Sprint(i) {
			t.Fatalf("got push %s, want %d", got, i)
		}
		if m.Seq != 0 {
			service.answer(m, nil)
		}
	}

	service.conn.Close()
	for end := time.Now().Add(testwait.Limit); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		caller.send(`{"type":"push","ref":1,"node":"b","topic":"t"}`)
		if f := caller.expect(frame.TypeResult, frame.TypeFault).Error; f != nil && f.Code == api.CodeNoListener {
			return
		}
	}
	t.Error("pushes still succeed without a listener")
}

func TestPushesShareAContextOnlyWithEqualTimeouts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, fast, _ := serveFastPath(t, nil)
		const push = `{"type":"push","node":"b","timeout":%q}` + "\n"
		p.send(push+push+push+push, "2s", "2s", "1s", "3s")
		if first, second := <-fast.quiet, <-fast.quiet; first != second {
			t.Error("pushes with equal timeouts do not share a context")
		}
		for _, want := range []time.Duration{time.Second, 3 * time.Second} {
			if deadline, _ := (<-fast.quiet).Deadline(); time.Until(deadline) != want {
				t.Errorf("got a push timeout of %v, want %v", time.Until(deadline), want)
			}
		}
	})
}

// When a client disconnects, the server takes over its keyed messages and charges them to its own budget.
func TestSessionEndsBeforeItsKeyedAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isTakenOver atomic.Bool
		p, fast, end := serveFastPath(t, func(ctx context.Context, d api.Delivery) (api.Result, error) {
			isTakenOver.Store(d.First != nil)
			return api.Result{}, ctx.Err()
		})
		p.send(`{"type":"send","ref":1,"node":"b","key":"k"}`)
		attempt := <-fast.calls
		end()
		if !isTakenOver.Load() {
			t.Error("Deliver did not take over the attempt")
		}
		attempt.Complete(nil, "", nil, nil)
	})
}

// An answer can free the slot before the hub has seen the cancel.
func TestCancelledListenerGetsNoFurtherPush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := new(fakeHub)
		p, _ := serveFakeWith(t, hello, nil, func(c *session.Config) { c.Agent = h })
		h.onCancel = func(sink api.Sink) {
			if sink.Offer(1, &api.Message{Kind: api.KindPush}, nil) {
				t.Error("the cancelled listener accepted a push, which would be lost")
			}
		}
		p.send(`{"type":"listen","ref":1,"answer":true}`)
		p.expect(frame.TypeAttached)
		p.send(`{"type":"cancel","ref":1}`)
		p.expect(frame.TypeEnd)
	})
}

// acceptingFastPath completes every call successfully, so it hides no missing check.
type acceptingFastPath struct{ session.FastPath }

func (acceptingFastPath) StartCall(_ context.Context, _ *wiring.Call, _ *api.Delivery, _ time.Duration, then wiring.Completion, _ *flush.Batch) bool {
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
			p.send("%s", c.Frame(nil))
			if c.WantAt("frame") != apitest.Rejected {
				p.expect(frame.TypeResult)
			} else if f := p.expect(frame.TypeFault); f.Error.Code != api.CodeUsage {
				t.Errorf("got %+v, want a usage error", f.Error)
			}
		})
	}
}
