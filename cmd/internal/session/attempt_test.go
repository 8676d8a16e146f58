package session_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// A timeout of more than an hour keeps a call off the sender's fast path.
const fastTimeout, generalTimeout = "1h", "2h"

// optionStories returns all that a caller hears of requests with options.
func optionStories(a, b *agent, timeout string) (heard []string) {
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 1)
	ask := func(p *peer, topic, fields, body string) {
		p.say(`{"type":"request","ref":1,"node":"b","topic":%q,"timeout":%q,%s,"size":%d}`+"\n%s", topic, timeout, fields, len(body), body)
	}
	note := func(f frame.FromAgent) { heard = append(heard, string(f.Append(f.Reply))) }

	// A message with a key outlives a cancel, while its place in the window is used again.
	ask(caller, "t", `"key":"1"`, "x")
	held := service.hear(frame.TypeMessage)
	caller.say(`{"type":"cancel","ref":1}`)
	note(caller.hearFault(api.CodeCanceled, api.Unknown))
	ask(caller, "t", `"key":"1"`, "other")
	note(caller.hearFault(api.CodeKeyReused, api.NotDelivered))
	ask(caller, "t", `"key":"1"`, "x")
	service.answer(held, []byte("one"))
	note(caller.hear(frame.TypeResult))

	// It also outlives its connection. Meanwhile another message expires behind it.
	gone := a.connect()
	ask(gone, "t", `"key":"2"`, "x")
	held = service.hear(frame.TypeMessage)
	gone.conn.Close()
	ask(caller, "t", `"ttl":"100ms"`, "x")
	note(caller.hearFault(api.CodeTimeout, api.NotDelivered))
	service.answer(held, []byte("two"))
	ask(caller, "t", `"key":"2"`, "x")
	note(caller.hear(frame.TypeResult))

	// The rejection of the second message shows that the first has been rejected too, and waits.
	ask(caller, "later", `"wait":true,"key":"3","headers":{"a":"b"}`, "x")
	ask(caller, "later", `"idempotent":true`, "overwrites")
	note(caller.hearFault(api.CodeNoListener, api.NotDelivered))
	service.say(`{"type":"listen","ref":2,"topics":["later"],"answer":true}`)
	service.hear(frame.TypeAttached)
	late := service.hear(frame.TypeMessage)
	service.answer(late, fmt.Append(late.Message.Body, late.Message.Headers))
	note(caller.hear(frame.TypeResult))

	ask(caller, "never", `"wait":true`, "x")
	caller.say(`{"type":"cancel","ref":1}`)
	heard = append(heard, string(caller.hear(frame.TypeFault).Error.Code)) // its outcome depends on the moment

	ask(caller, "t", `"owner":"o"`, "x")
	note(caller.hearFault(api.CodeUsage, api.NotDelivered))
	ask(caller, "t", `"node":"@g","key":"4"`, "x")
	note(caller.hearFault(api.CodeUsage, api.NotDelivered))
	return heard
}

func TestOptionsEndAlikeOnBothWays(t *testing.T) {
	t.Parallel()
	play := func(timeout string) []string {
		a := startAgent(t, "a")
		return optionStories(a, startAgent(t, "b", "--join", a.info.Addr), timeout)
	}
	if fast, general := play(fastTimeout), play(generalTimeout); !slices.Equal(fast, general) {
		t.Errorf("fast:\n%s\ngeneral:\n%s", fast, general)
	}
}

// Each call gets one answer, and that is its own, whenever it is cancelled.
func TestCancelRacesWithAnAttempt(t *testing.T) {
	a, b := startPair(t)
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 4)
	random := testwait.Rand(t.Name())
	for i := range uint64(100) {
		caller.say(`{"type":"request","ref":%d,"node":"b","topic":"t","timeout":"1h","key":"%[1]d","body":"%[1]d"}`, i)
		m := service.hear(frame.TypeMessage)
		service.answer(m, m.Message.Body)
		for range random.IntN(3) {
			service.sync()
		}
		caller.say(`{"type":"cancel","ref":%d}`, i)
		got := caller.hear(frame.TypeResult, frame.TypeFault)
		isCanceled := got.Error != nil && got.Error.Code == api.CodeCanceled
		if got.Ref != frame.NumberRef(i) || !isCanceled && string(got.Reply) != fmt.Sprint(i) {
			t.Fatalf("call %d: %+v", i, got)
		}
	}
	caller.sync()
}

// Quiet messages keep their order and their own headers while they change between the ways.
func TestQuietMessagesOnBothWays(t *testing.T) {
	a, b := startPair(t)
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 4)
	service.say(`{"type":"subscribe","ref":2,"topic":"t"}`)
	service.hear(frame.TypeAttached)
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
			m := service.hear(frame.TypeMessage)
			if got := string(m.Message.Body) + m.Message.Headers.Get("n"); got != want {
				t.Fatalf("%s: got %s, want %s", head, got, want)
			}
			if m.Seq != 0 {
				service.answer(m, nil)
			}
		}
	}
}
