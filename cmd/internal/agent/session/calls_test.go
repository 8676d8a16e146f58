package session_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestOutcomesMatchOnFastAndSlowPaths(t *testing.T) {
	t.Parallel()
	for _, path := range []struct{ name, to, fields string }{
		{"name", "b", ""}, {"group", "@g", ""}, {"slow path", "@g", `,"owner":"o"`},
		{"options", "b", `,"headers":{"a":"b"},"wait":true,"ttl":"1h","idempotent":true`},
	} {
		t.Run(path.name, func(t *testing.T) {
			a, b := startPair(t)
			caller, service := a.connect(), b.connect()
			serve(caller, service, path.to, 2)
			askWithin := func(ref int, timeout any) {
				caller.send(`{"type":"request","ref":%d,"node":%q,"topic":"t","timeout":"%v"%s,"size":1}`+"\n%d", ref, path.to, timeout, path.fields, ref)
			}
			ask := func(ref int) frame.FromAgent {
				askWithin(ref, testwait.Limit)
				return service.expect(frame.TypeMessage)
			}

			// With two slots, answers may arrive in any order, and a third request waits for a free slot.
			first, second := ask(1), ask(2)
			if m := first.Message; m.From != "a" || m.Kind != api.KindRequest || string(m.Body) != "1" || m.ID == "" || m.Remote == "" || m.Time.IsZero() {
				t.Errorf("got %+v, want request 1 from a with an ID, address and time", m)
			}
			askWithin(3, testwait.Limit)
			caller.sync()
			service.sync()
			service.answer(second, []byte("two"))
			if got := caller.expect(frame.TypeResult); got.Ref != frame.NumberRef(2) || string(got.Reply) != "two" || (got.Node == "b") != (path.to == "@g") {
				t.Errorf("got %+v, want the reply two for ref 2", got)
			}
			third := service.expect(frame.TypeMessage)
			service.send(`{"type":"answer","ref":1,"seq":%d,"error":"no tea"}`, first.Seq)
			if got := caller.expectFault(api.CodeHandlerFailed, api.HandlerFailed); got.Ref != frame.NumberRef(1) || !strings.Contains(got.Error.Message, "no tea") {
				t.Errorf("got %+v, want the handler's error for ref 1", got.Error)
			}

			service.answer(third, make([]byte, api.MaxMessage+1))
			service.expectFault(api.CodeTooLarge, "")
			caller.expectFault(api.CodeHandlerFailed, api.HandlerFailed)

			cancelled := ask(4)
			caller.send(`{"type":"cancel","ref":4}`)
			caller.expectFault(api.CodeCanceled, api.Unknown)
			if got := service.expect(frame.TypeCancel); got.Seq != cancelled.Seq || got.Ref != cancelled.Ref {
				t.Errorf("got %+v, want a cancel for seq %d", got, cancelled.Seq)
			}
			service.answer(cancelled, []byte("late"))
			service.sync()
			caller.sync()

			other := a.connect()
			other.call(5, api.KindRequest, path.to, "t", nil)
			abandoned := service.expect(frame.TypeMessage)
			other.conn.Close()
			service.expect(frame.TypeCancel)
			service.answer(abandoned, nil)

			ask(6)
			service.conn.Close()
			if got := caller.expect(frame.TypeFault); got.Error.Outcome != api.Unknown {
				t.Errorf("after the service disconnected: got %+v, want an unknown outcome", got.Error)
			}
			testwait.For(t, "a request without a service is not delivered", func() bool {
				askWithin(7, "200ms") // a call waits for a group that has just lost its last member
				return caller.expect(frame.TypeFault).Error.Outcome == api.NotDelivered
			})
		})
	}
}

func TestTimeout(t *testing.T) {
	a, b := startPair(t)
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 1)
	for timeout := 100; ; timeout *= 2 { // on a starved machine the timeout can expire before the service gets the message
		caller.send(`{"type":"request","ref":1,"node":"b","topic":"t","timeout":"%dms"}`, timeout)
		if got := caller.expect(frame.TypeFault); got.Error.Code == api.CodeTimeout && got.Error.Outcome == api.Unknown {
			break
		}
	}
	service.send(hello)
	if got := service.expect(frame.TypeMessage, frame.TypeWelcome); got.Type == frame.TypeMessage {
		for got.Type != frame.TypeCancel {
			got = service.expect(frame.TypeCancel, frame.TypeWelcome)
		}
	}
}

// Each reply must match its request, even with the whole window in use and bodies of the maximum size.
func TestFullWindow(t *testing.T) {
	a, b := startPair(t)
	for transport, connect := range map[string]func(*agent) *peer{"socket": (*agent).connect, "websocket": (*agent).connectWebsocket} {
		caller, service := connect(a), connect(b)
		serve(caller, service, "b", api.MaxSlots)
		const calls = 1024
		body := func(i uint64) []byte {
			if i%512 == 1 {
				return bytes.Repeat([]byte{byte(i >> 2)}, api.MaxMessage)
			}
			return bytes.Repeat(fmt.Appendln(nil, i), int(i%100))
		}
		for i := range uint64(calls) {
			caller.call(i, api.KindRequest, "b", "t", body(i))
		}
		caller.call(calls, api.KindRequest, "b", "t", nil)
		if !caller.expectFault(api.CodeBusy, api.NotDelivered).WindowFull {
			t.Errorf("%s: the fault does not report a full window", transport)
		}
		for range calls {
			m := service.expect(frame.TypeMessage)
			service.answer(m, m.Message.Body)
		}
		for range calls { // not interleaved, because on a starved machine that many round trips would exceed the calls' timeout
			got := caller.expect(frame.TypeResult)
			if i, _ := got.Ref.Number(); !bytes.Equal(got.Reply, body(i)) {
				t.Fatalf("%s: call %d has the reply %.20q", transport, i, got.Reply)
			}
		}
		service.send(`{"type":"drain","ref":1}`)
		service.expect(frame.TypeEnd)
	}
}

func TestPushesAndStoredMessagesKeepTheirOrder(t *testing.T) {
	a, b := startPair(t)
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 1)
	const count = 30
	for _, kind := range []string{api.KindPush, api.KindOutbox} {
		for i := range count {
			caller.call(uint64(i), kind, "b", "t", fmt.Append(nil, i))
		}
		ids := make([]string, count)
		for i := range count {
			got := caller.expect(frame.TypeResult)
			if ref, _ := got.Ref.Number(); kind == api.KindOutbox {
				ids[ref] = got.Stored.ID
			}
			m := service.expect(frame.TypeMessage)
			if m.Message.Kind != kind || string(m.Message.Body) != fmt.Sprint(i) {
				t.Fatalf("%s %d: got %+v, want that kind and body", kind, i, m.Message)
			}
			service.answer(m, nil)
		}
		if !slices.IsSorted(ids) {
			t.Errorf("the IDs are out of order: %v", ids)
		}
	}
}

func TestQuietMessagesAreNumbered(t *testing.T) {
	t.Parallel()
	p := startAgent(t, "a").connect()
	p.send(strings.Join([]string{
		`{"type":"publish","topic":"fine"}`,
		`{"type":"publish","topic":"no.*"}`,
		`{"type":"publish","ref":1,"topic":"fine"}`,
		`{"type":"push","node":"nobody"}`,
		`{"type":"publish","topic":"fine","nod":1}`,
		`{"type":"publish","topic":"unheard","require":true}`,
		`{"type":"publish"}`,
		`{"type":"flush","ref":2}`,
	}, "\n"))
	failed := make(map[uint64]api.Code)
	for f := (frame.FromAgent{}); f.Ref != frame.NumberRef(2); {
		if f = p.expect(frame.TypeFault, frame.TypeResult); f.Error != nil && f.Error.Outcome == api.NotDelivered {
			failed[f.Number] = f.Error.Code
		}
	}
	if got, want := fmt.Sprint(failed), "map[2:usage 3:unknown_node 4:usage 5:no_listener 6:usage]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestFrameBeyondALimitFailsAlone(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a")
	for _, p := range []*peer{a.connect(), a.connectWebsocket()} {
		p.send(`{"type":"listen","topics":[%s"t"],"ref":1}`, strings.Repeat(`"t",`, 600))
		listening := p.expectFault(api.CodeUsage, "")
		p.send(`{"type":"push","node":"a","body":%q}`, strings.Repeat("x", api.MaxMessage+1))
		pushing := p.expectFault(api.CodeTooLarge, api.NotDelivered)
		if listening.Ref != frame.NumberRef(1) || pushing.Number != 1 {
			t.Errorf("got faults %+v and %+v, want ref 1 and number 1", listening, pushing)
		}
		p.sync()
	}
}

func TestOversizedLineGetsAFaultBeforeTheSessionCloses(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a")
	for _, p := range []*peer{a.connect(), a.connectWebsocket()} {
		p.conn.SetWriteDeadline(time.Now().Add(testwait.Limit))
		_, _ = p.conn.Write(bytes.Repeat([]byte("x"), 4*frame.MaxLine)) // the agent may close before the write finishes
		if f := p.expectFault(api.CodeTooLarge, ""); !strings.Contains(f.Error.Message, "line is longer") {
			t.Errorf("got %q, want the line limit", f.Error.Message)
		}
		if f, err := p.read(); err == nil {
			t.Errorf("got %+v, want the session closed", f)
		}
	}
}

func TestBrokenFrameClosesTheSession(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a")
	for _, p := range []*peer{a.connect(), a.connectWebsocket()} {
		p.send(`{"type":"listen","ref":1}`)
		p.expect(frame.TypeAttached)
		p.send(`{"type":"send","size":1}` + "\nmore than one")
		p.expectFault(api.CodeUsage, "")
		if f, err := p.read(); err == nil {
			t.Errorf("got %+v, want the session closed", f)
		}
	}
}

// A stopping agent waits for pending answers, and then closes its sessions gracefully.
func TestShutdownWaitsForPendingAnswers(t *testing.T) {
	a, b := startPair(t)
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 1)
	caller.call(1, api.KindRequest, "b", "t", nil)
	m := service.expect(frame.TypeMessage)
	beginStop(b, caller)
	service.answer(m, []byte("done"))
	if got := caller.expect(frame.TypeResult); string(got.Reply) != "done" {
		t.Errorf("got %+v, want the reply done", got)
	}
	if got := service.expect(frame.TypeEnd); got.Error == nil || got.Error.Code != api.CodeUnreachable {
		t.Errorf("got %+v, want CodeUnreachable", got)
	}
	if f, err := service.read(); err == nil {
		t.Errorf("got %+v, want the session closed", f)
	}
}

// beginStop starts the shutdown of b, and returns once b rejects calls.
func beginStop(b *agent, caller *peer) {
	go b.stop()
	testwait.For(b.t, "b rejects calls", func() bool {
		caller.send(`{"type":"send","ref":2,"node":"b","topic":"unheard","timeout":"200ms"}`)
		return caller.expect(frame.TypeFault).Error.Code != api.CodeNoListener
	})
}

// A goodbye promises that the unanswered calls were not started, so it must come after every reply, even one that the
// client has yet to read.
func TestGoodbyeFollowsEveryResponse(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a")
	caller, service, old := a.connectWith(`{"type":"hello","raw":true,"goodbye":true}`), a.connect(), a.connect()
	const calls = 8
	serve(caller, service, "a", calls)
	for ref := range uint64(calls) {
		caller.call(ref, api.KindRequest, "a", "t", nil)
		service.answer(service.expect(frame.TypeMessage), make([]byte, api.MaxMessage))
	}
	service.sync()
	go a.stop() // the test's cleanup waits for it
	service.expect(frame.TypeEnd)
	for range calls {
		caller.expect(frame.TypeResult)
	}
	caller.expect(frame.TypeGoodbye)
	if f, err := old.read(); err == nil {
		t.Errorf("a client that has not asked for a goodbye got %s", f.Append(nil))
	}
}

func TestCancelledWaitForAListener(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a")
	watcher, p := a.connect(), a.connect()
	watcher.send(`{"type":"listen","ref":1,"watch":true}`)
	watcher.expect(frame.TypeAttached)
	p.send(`{"type":"request","ref":1,"node":"a","topic":"t","wait":true,"timeout":"1h"}`)
	watcher.expect(frame.TypeMessage)
	p.send(`{"type":"cancel","ref":1}`)
	if f := p.expect(frame.TypeFault); f.Error.Code != api.CodeCanceled {
		t.Errorf("got %+v, want CodeCanceled", f.Error)
	}
}
