package session_test

import (
	"bytes"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestListenersOfOneSession(t *testing.T) {
	a, b := startPair(t)
	caller, service := a.connect(), b.connect()
	serve(caller, service, "b", 1)
	service.send(`{"type":"listen","ref":"watcher","watch":true,"limit":1}`)
	service.expect(frame.TypeAttached)
	caller.call(1, api.KindRequest, "b", "t", nil)
	messages := []frame.FromAgent{service.expect(frame.TypeMessage), service.expect(frame.TypeMessage)}
	service.send(`{"type":"drain","ref":1}`)
	service.sync() // neither listener detaches before its message is answered
	for _, m := range messages {
		service.answer(m, []byte(m.Ref.String()))
		if got := service.expect(frame.TypeEnd); got.Ref != m.Ref {
			t.Errorf("got an end frame for %s, want %s", got.Ref, m.Ref)
		}
	}
	if got := caller.expect(frame.TypeResult); string(got.Reply) != "1" {
		t.Errorf("got reply %q, want 1", got.Reply)
	}
}

// A copy counts as handled when the program answers it, not when it is written.
func TestCopiesAreAnswered(t *testing.T) {
	t.Parallel()
	p := startAgent(t, "a").connect()
	p.send(`{"type":"listen","ref":1,"topics":["t"]}`)
	p.expect(frame.TypeAttached)
	p.call(2, api.KindSend, "a", "t", nil)
	m := p.expect(frame.TypeMessage)
	p.sync()
	p.answer(m, nil)
	p.expect(frame.TypeResult)
}

func TestMembershipEndsWithItsListener(t *testing.T) {
	a, b := startPair(t)
	caller, control := a.connect(), admin.New(a.info.Socket)
	defer control.Close()
	for _, end := range []func(*peer){
		func(p *peer) { p.send(`{"type":"drain","ref":1}`) },
		func(p *peer) { p.send(`{"type":"cancel","ref":1}`) },
		func(p *peer) { p.conn.Close() },
	} {
		service := b.connect()
		serve(caller, service, "@g", 1)
		end(service)
		testwait.For(t, "the group is empty", func() bool {
			members, err := control.Groups(t.Context(), "@g")
			return len(members) == 0 && (err == nil || strings.Contains(err.Error(), "no members"))
		})
	}
}

func TestInvalidAttachmentsAreRejected(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a")
	p := a.connectWebsocket()
	p.send(`{"type":"listen","ref":1}`)
	p.expect(frame.TypeAttached)
	for line, words := range map[string]string{
		`{"type":"listen"}`:                                    "requires a ref",
		`{"type":"listen","ref":1}`:                            "belongs to another",
		`{"type":"listen","ref":2,"groups":["g"]}`:             "entering g failed",
		`{"type":"listen","ref":2,"watch":true,"answer":true}`: "only watches",
		`{"type":"listen","ref":2,"paused":true}`:              "Unix socket",
		`{"type":"subscribe","ref":2}`:                         "requires a topic",
		`{"type":"subscribe","ref":2,"topic":"a.>"}`:           "cannot subscribe",
		`{"type":"subscribe","ref":2,"topic":"a","slots":2}`:   "requires a group",
		`{"type":"answer","seq":1}`:                            "requires the ref",
		`{"type":"answer","ref":1,"seq":1,"never":true}`:       "require an error",
	} {
		p.send(line)
		if got := p.expectFault(api.CodeUsage, ""); !strings.Contains(got.Error.Message, words) {
			t.Errorf("%s: got %s, want %q", line, got.Error.Message, words)
		}
	}
}

func publishNumbers(p *peer, from, to int) {
	var frames []byte
	for i := from; i < to; i++ {
		f := frame.Message(frame.Ref{}, api.Delivery{Kind: api.KindPublish, Topic: "n", Body: fmt.Append(nil, i)}, 0)
		frames = f.Append(frames)
	}
	p.write(frames)
}

// A stream pauses while its client does not answer, and then resumes in order.
func TestStreamWaitsForAnswers(t *testing.T) {
	a, b := startPair(t)
	publisher, subscriber := a.connect(), b.connect()
	subscriber.send(`{"type":"subscribe","ref":1,"topic":"n"}`)
	subscriber.expect(frame.TypeAttached)
	const window, count = 8192 + 255, 20_000
	publishNumbers(publisher, 0, count)
	publisher.conn.Close() // without a flush
	var marks []frame.FromAgent
	for i := range count {
		if i == window {
			subscriber.sync()
		}
		for ; i >= window && len(marks) > 0; marks = marks[1:] {
			subscriber.answer(marks[0], nil)
		}
		m := subscriber.expect(frame.TypeMessage)
		if string(m.Message.Body) != fmt.Sprint(i) {
			t.Fatalf("message %d: got %+v, want its index as the body", i, m)
		}
		if m.Seq != 0 {
			marks = append(marks, m)
		}
	}
}

func TestStreamOfLargeMessagesWaitsSooner(t *testing.T) {
	t.Parallel()
	p := startAgent(t, "a").connect()
	p.send(`{"type":"subscribe","ref":1,"topic":"n"}`)
	p.expect(frame.TypeAttached)
	large := frame.Message(frame.Ref{}, api.Delivery{Kind: api.KindPublish, Topic: "n", Body: make([]byte, api.MaxMessage)}, 0)
	p.write(slices.Repeat(large.Append(nil), 3))
	first, _ := p.expect(frame.TypeMessage), p.expect(frame.TypeMessage)
	p.sync()
	p.answer(first, nil)
	p.expect(frame.TypeMessage)
}

func TestAckedPublishWaitsForTheProgram(t *testing.T) {
	a, b := startPair(t)
	publisher, subscriber := a.connect(), b.connect()
	for i, group := range []string{"", "@g"} {
		subscriber.send(`{"type":"subscribe","ref":1,"topic":"n%d","group":%q}`, i, group)
		subscriber.expect(frame.TypeAttached)
		publisher.awaitInterest()
		publisher.send(`{"type":"publish","ref":1,"topic":"n%d","acked":true,"timeout":%q}`, i, testwait.Limit)
		m := subscriber.expect(frame.TypeMessage)
		publisher.sync()
		subscriber.send(`{"type":"answer","ref":1,"seq":%d,"error":"no tea"}`, m.Seq)
		if got := publisher.expectFault(api.CodePartial, ""); !strings.Contains(fmt.Sprint(got.Error.Published.Failed), api.HandlerFailed) {
			t.Errorf("got %+v, want a handler failure", got.Error.Published)
		}
		subscriber.send(`{"type":"drain","ref":1}`)
		subscriber.expect(frame.TypeEnd)
	}
}

func TestStreamEndsAtItsLimit(t *testing.T) {
	t.Parallel()
	p := startAgent(t, "a").connect()
	p.send(`{"type":"subscribe","ref":1,"topic":"n","limit":3}`)
	p.expect(frame.TypeAttached)
	publishNumbers(p, 0, 5)
	for range 3 {
		p.expect(frame.TypeMessage)
	}
	if got := p.expect(frame.TypeEnd); got.Error != nil {
		t.Errorf("got error %+v at the end, want none", got.Error)
	}
}

// A stream's messages count as handled while they wait for the client, so the agent must not drop them silently at
// shutdown.
func TestStoppingAgentWaitsForTheReaderOfAStream(t *testing.T) {
	const messages = 2
	// In base64 the messages exceed the socket buffer.
	body := bytes.Repeat([]byte{0xff}, api.MaxMessage)
	for _, reads := range []bool{true, false} {
		t.Run(fmt.Sprint("reads=", reads), func(t *testing.T) {
			t.Parallel()
			grace := 300 * time.Millisecond
			if reads {
				grace = testwait.Limit
			}
			a := startAgent(t, "a", "--grace", grace.String())
			publisher, subscriber := a.connect(), a.connectWith(`{"type":"hello"}`)
			subscriber.send(`{"type":"subscribe","ref":1,"topic":"t"}`)
			subscriber.expect(frame.TypeAttached)
			for i := range uint64(messages) {
				publisher.call(i, api.KindPublish, "", "t", body)
				publisher.expect(frame.TypeResult)
			}
			// A later message shows that these have reached their subscription.
			publisher.send(`{"type":"subscribe","ref":"later","topic":"later"}`)
			publisher.expect(frame.TypeAttached)
			publisher.send(`{"type":"publish","topic":"later"}`)
			publisher.expect(frame.TypeMessage)
			control := admin.New(a.info.Socket)
			defer control.Close()
			left := make(chan error, 1)
			go func() { left <- control.Leave(t.Context()) }()
			if reads {
				for range messages {
					subscriber.expect(frame.TypeMessage)
				}
				subscriber.expect(frame.TypeEnd)
			}
			if err := <-left; (err == nil) != reads {
				t.Errorf("Leave returned %v, want an error only if the client does not read", err)
			}
		})
	}
}

func TestShutdownReportsUnhandledPushes(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a") // the count must fit into a quarter of the grace, so a short one fails on a busy machine
	p := a.connect()
	p.send(`{"type":"listen","ref":1}`)
	p.expect(frame.TypeAttached)
	p.send(`{"type":"push","node":"a"}`)
	p.expect(frame.TypeMessage)
	control := admin.New(a.info.Socket)
	defer control.Close()
	if err := control.Leave(t.Context()); err == nil || !strings.Contains(err.Error(), "1 received push") {
		t.Errorf("Leave returned %v, want an error about 1 received push", err)
	}
}

func TestShutdownDeliversMessagesOfTheLastHandler(t *testing.T) {
	t.Parallel()
	for kind, row := range map[string]struct{ attach, send string }{
		"push":    {`{"type":"listen","ref":1,"topics":["next"]}`, `{"type":"push","node":"a","topic":"next"}`},
		"publish": {`{"type":"subscribe","ref":1,"topics":["next"]}`, `{"type":"publish","topic":"next"}`},
	} {
		t.Run(kind, func(t *testing.T) {
			const count = 20
			a, b := startPair(t)
			caller, service, receiver := a.connect(), b.connect(), a.connect()
			serve(caller, service, "b", 1)
			receiver.send("%s", row.attach)
			receiver.expect(frame.TypeAttached)
			caller.call(1, api.KindSend, "b", "t", nil)
			last := service.expect(frame.TypeMessage)

			beginStop(b, caller)
			service.send(`%s{"type":"answer","ref":1,"seq":%d}`, strings.Repeat(row.send+"\n", count), last.Seq)
			for range count {
				receiver.expect(frame.TypeMessage)
			}
		})
	}
}

func TestShutdownWaitsForTheHandlersOfAStream(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a", "--grace", testwait.Limit.String())
	service, unmarked := a.connectWith(`{"type":"hello","marks":true}`), a.connect()
	service.send(`{"type":"subscribe","ref":1,"topic":"t"}`)
	service.expect(frame.TypeAttached)
	service.send(`{"type":"subscribe","ref":2,"topic":"silent"}`)
	service.expect(frame.TypeAttached)
	unmarked.send(`{"type":"subscribe","ref":1,"topic":"next"}`)
	unmarked.expect(frame.TypeAttached)
	service.send(`{"type":"publish","topic":"t"}`)
	service.expect(frame.TypeMessage)

	go a.stop()
	mark := service.expect(frame.TypeMark)
	service.send(`{"type":"publish","topic":"next"}`+"\n"+`{"type":"answer","ref":1,"seq":%d}`, mark.Seq)
	unmarked.expect(frame.TypeMessage)
	unmarked.expect(frame.TypeEnd)
	service.expect(frame.TypeEnd)
	service.expect(frame.TypeEnd)
}

func TestShutdownCountsMessagesLostToAFrozenSubscriber(t *testing.T) {
	t.Parallel()
	const messages, streams = 200, 2
	a := startAgent(t, "a", "--grace", "1s")
	publisher, frozen := a.connect(), a.connect()
	for ref := range streams {
		frozen.send(`{"type":"subscribe","ref":%d,"topic":"t"}`, ref)
		frozen.expect(frame.TypeAttached)
	}
	for i := range uint64(messages) {
		publisher.call(i, api.KindPublish, "", "t", make([]byte, 20_000))
		publisher.expect(frame.TypeResult)
	}
	control := admin.New(a.info.Socket)
	defer control.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	report := fmt.Sprint(control.Leave(ctx))

	lost, got := 0, 0
	for _, match := range regexp.MustCompile(`(\d+) (published messages not handled|that were in transit)`).FindAllStringSubmatch(report, -1) {
		n, _ := strconv.Atoi(match[1])
		lost += n
	}
	for f, err := frozen.read(); err == nil; f, err = frozen.read() {
		if f.Type == frame.TypeMessage {
			got++
		}
	}
	if got+lost != messages*streams {
		t.Errorf("got %d of %d messages, want the report to count the rest: %s", got, messages*streams, report)
	}
}

func TestAgentWithSilentSeedsRefusesCallsForTheCluster(t *testing.T) {
	t.Parallel()
	p := startAgent(t, "a", "--retry-join", freeport.Addr(t)).connect()
	for _, call := range []string{
		`"audience","topic":"t"`, `"broadcast","topic":"t"`, `"broadcast","topic":"t","reliable":true`, `"publish","topic":"t"`,
	} {
		p.send(`{"ref":1,"type":%s}`, call)
		if got := p.expectFault(api.CodeUnreachable, api.NotDelivered); !strings.Contains(got.Error.Message, "none of its seeds has responded") {
			t.Errorf("%s: got %q, want the cause", call, got.Error.Message)
		}
	}
}

// A remote client's clock may differ from the agent's.
func TestOnlyLocalListenersGetTheExpiry(t *testing.T) {
	a, b := startPair(t)
	caller := a.connect()
	for topic, service := range map[string]*peer{"local": b.connect(), "remote": b.connectWebsocket()} {
		service.send(`{"type":"listen","ref":1,"topics":[%q],"answer":true}`, topic)
		service.expect(frame.TypeAttached)
		caller.send(`{"type":"send","ref":1,"node":"b","topic":%q,"wait":true,"ttl":"1h","timeout":%q}`, topic, testwait.Limit)
		f := service.expect(frame.TypeMessage)
		if f.Message.Expires.IsZero() != (topic == "remote") {
			t.Errorf("the %s listener got the expiry %v", topic, f.Message.Expires)
		}
		service.answer(f, nil)
		caller.expect(frame.TypeResult)
	}
}
