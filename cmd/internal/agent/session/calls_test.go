package session_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// The fast path, by name and by group, and the slow path give the same outcomes.
func TestOutcomes(t *testing.T) {
	t.Parallel()
	for _, way := range []struct{ name, to, fields string }{
		{"name", "b", ""}, {"group", "@g", ""}, {"general", "@g", `,"owner":"o"`},
		{"options", "b", `,"headers":{"a":"b"},"wait":true,"ttl":"1h","idempotent":true`},
	} {
		t.Run(way.name, func(t *testing.T) {
			a, b := startPair(t)
			caller, service := a.connect(), b.connect()
			serve(caller, service, way.to, 2)
			askWithin := func(ref int, timeout any) {
				caller.say(`{"type":"request","ref":%d,"node":%q,"topic":"t","timeout":"%v"%s,"size":1}`+"\n%d", ref, way.to, timeout, way.fields, ref)
			}
			ask := func(ref int) frame.FromAgent {
				askWithin(ref, testwait.Limit)
				return service.hear(frame.TypeMessage)
			}

			// Two slots: answers come in any order, and a third request waits for one.
			first, second := ask(1), ask(2)
			if m := first.Message; m.From != "a" || m.Kind != api.KindRequest || string(m.Body) != "1" || m.ID == "" || m.Remote == "" || m.Time.IsZero() {
				t.Errorf("%+v", m)
			}
			askWithin(3, testwait.Limit)
			caller.sync()
			service.sync()
			service.answer(second, []byte("two"))
			if got := caller.hear(frame.TypeResult); got.Ref != frame.NumberRef(2) || string(got.Reply) != "two" || (got.Node == "b") != (way.to == "@g") {
				t.Errorf("%+v", got)
			}
			third := service.hear(frame.TypeMessage)
			service.say(`{"type":"answer","ref":1,"seq":%d,"error":"no tea"}`, first.Seq)
			if got := caller.hearFault(api.CodeHandlerFailed, api.HandlerFailed); got.Ref != frame.NumberRef(1) || !strings.Contains(got.Error.Message, "no tea") {
				t.Errorf("%+v", got.Error)
			}

			service.answer(third, make([]byte, api.MaxMessage+1))
			service.hearFault(api.CodeTooLarge, "")
			caller.hearFault(api.CodeHandlerFailed, api.HandlerFailed)

			cancelled := ask(4)
			caller.say(`{"type":"cancel","ref":4}`)
			caller.hearFault(api.CodeCanceled, api.Unknown)
			if got := service.hear(frame.TypeCancel); got.Seq != cancelled.Seq || got.Ref != cancelled.Ref {
				t.Errorf("%+v", got)
			}
			service.answer(cancelled, []byte("late"))
			service.sync()
			caller.sync()

			other := a.connect()
			other.call(5, api.KindRequest, way.to, "t", nil)
			abandoned := service.hear(frame.TypeMessage)
			other.conn.Close()
			service.hear(frame.TypeCancel)
			service.answer(abandoned, nil)

			ask(6)
			service.conn.Close()
			if got := caller.hear(frame.TypeFault); got.Error.Outcome != api.Unknown {
				t.Errorf("after the end of the service: %+v", got.Error)
			}
			testwait.For(t, "a request without a service is not delivered", func() bool {
				askWithin(7, "200ms") // a group that has just lost its member is waited for
				return caller.hear(frame.TypeFault).Error.Outcome == api.NotDelivered
			})
		})
	}
}

func TestTimeout(t *testing.T) {
	a, b := startPair(t)
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 1)
	for timeout := 100; ; timeout *= 2 { // on a starved machine it can end before the service has the message
		caller.say(`{"type":"request","ref":1,"node":"b","topic":"t","timeout":"%dms"}`, timeout)
		if got := caller.hear(frame.TypeFault); got.Error.Code == api.CodeTimeout && got.Error.Outcome == api.Unknown {
			break
		}
	}
	service.say(hello)
	if got := service.hear(frame.TypeMessage, frame.TypeWelcome); got.Type == frame.TypeMessage {
		for got.Type != frame.TypeCancel {
			got = service.hear(frame.TypeCancel, frame.TypeWelcome)
		}
	}
}

// Each reply belongs to its request, with the whole window in use and bodies up to the limit.
func TestFullWindow(t *testing.T) {
	a, b := startPair(t)
	for door, connect := range map[string]func(*agent) *peer{"socket": (*agent).connect, "websocket": (*agent).connectWebsocket} {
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
		if !caller.hearFault(api.CodeBusy, api.NotDelivered).WindowFull {
			t.Errorf("%s: the fault does not report a full window", door)
		}
		for range calls {
			m := service.hear(frame.TypeMessage)
			service.answer(m, m.Message.Body)
		}
		for range calls { // not in turns: on a starved machine, so many round trips outlast the calls' timeout
			got := caller.hear(frame.TypeResult)
			if i, _ := got.Ref.Number(); !bytes.Equal(got.Reply, body(i)) {
				t.Fatalf("%s: call %d has the reply %.20q", door, i, got.Reply)
			}
		}
		service.say(`{"type":"drain","ref":1}`)
		service.hear(frame.TypeEnd)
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
			got := caller.hear(frame.TypeResult)
			if ref, _ := got.Ref.Number(); kind == api.KindOutbox {
				ids[ref] = got.Stored.ID
			}
			m := service.hear(frame.TypeMessage)
			if m.Message.Kind != kind || string(m.Message.Body) != fmt.Sprint(i) {
				t.Fatalf("%s %d: %+v", kind, i, m.Message)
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
	p.say(strings.Join([]string{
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
		if f = p.hear(frame.TypeFault, frame.TypeResult); f.Error != nil && f.Error.Outcome == api.NotDelivered {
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
		p.say(`{"type":"listen","topics":[%s"t"],"ref":1}`, strings.Repeat(`"t",`, 600))
		listening := p.hearFault(api.CodeUsage, "")
		p.say(`{"type":"push","node":"a","body":%q}`, strings.Repeat("x", 2*api.MaxMessage))
		pushing := p.hearFault(api.CodeTooLarge, api.NotDelivered)
		if listening.Ref != frame.NumberRef(1) || pushing.Number != 1 {
			t.Errorf("%+v, %+v", listening, pushing)
		}
		p.sync()
	}
}

func TestBrokenFrameEndsTheSession(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a")
	for _, p := range []*peer{a.connect(), a.connectWebsocket()} {
		p.say(`{"type":"listen","ref":1}`)
		p.hear(frame.TypeAttached)
		p.say(`{"type":"send","size":1}` + "\nmore than one")
		p.hearFault(api.CodeUsage, "")
		if f, err := p.read(); err == nil {
			t.Errorf("it goes on with %+v", f)
		}
	}
}

// A stopping agent waits for the answers under way, and then ends its sessions in order.
func TestStop(t *testing.T) {
	a, b := startPair(t)
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 1)
	caller.call(1, api.KindRequest, "b", "t", nil)
	m := service.hear(frame.TypeMessage)
	beginStop(b, caller)
	service.answer(m, []byte("done"))
	if got := caller.hear(frame.TypeResult); string(got.Reply) != "done" {
		t.Errorf("%+v", got)
	}
	if got := service.hear(frame.TypeEnd); got.Error == nil || got.Error.Code != api.CodeUnreachable {
		t.Errorf("%+v", got)
	}
	if f, err := service.read(); err == nil {
		t.Errorf("it goes on with %+v", f)
	}
}

// beginStop stops the agent b, and returns when it rejects calls.
func beginStop(b *agent, caller *peer) {
	go b.stop()
	testwait.For(b.t, "b rejects calls", func() bool {
		caller.say(`{"type":"send","ref":2,"node":"b","topic":"unheard","timeout":"200ms"}`)
		return caller.hear(frame.TypeFault).Error.Code != api.CodeNoListener
	})
}

// A goodbye promises that the unanswered calls were not started, so it must follow even a reply that waits for the client.
func TestGoodbyeFollowsEveryResponse(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a")
	caller, service, old := a.connectWith(`{"type":"hello","raw":true,"goodbye":true}`), a.connect(), a.connect()
	const calls = 8
	serve(caller, service, "a", calls)
	for ref := range uint64(calls) {
		caller.call(ref, api.KindRequest, "a", "t", nil)
		service.answer(service.hear(frame.TypeMessage), make([]byte, api.MaxMessage))
	}
	service.sync()
	go a.stop() // the test's cleanup waits for it
	service.hear(frame.TypeEnd)
	for range calls {
		caller.hear(frame.TypeResult)
	}
	caller.hear(frame.TypeGoodbye)
	if f, err := old.read(); err == nil {
		t.Errorf("a client that has not asked for a goodbye got %s", f.Append(nil))
	}
}

func TestCancelledWaitForAListener(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a")
	watcher, p := a.connect(), a.connect()
	watcher.say(`{"type":"listen","ref":1,"watch":true}`)
	watcher.hear(frame.TypeAttached)
	p.say(`{"type":"request","ref":1,"node":"a","topic":"t","wait":true,"timeout":"1h"}`)
	watcher.hear(frame.TypeMessage)
	p.say(`{"type":"cancel","ref":1}`)
	if f := p.hear(frame.TypeFault); f.Error.Code != api.CodeCanceled {
		t.Errorf("%+v", f.Error)
	}
}
