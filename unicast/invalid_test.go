package unicast_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// fakeReplier adds a node that replies to each message with the result of answer.
func (w *world) fakeReplier(t *testing.T, name string, answer func(wirefmt.Envelope) []byte) *sp.Replier {
	t.Helper()
	rep, err := sp.ListenReplier("tcp://127.0.0.1:0", func(_ context.Context, in sp.Inbound) []byte {
		env, err := wirefmt.ParseEnvelope(in.Body, 1<<20)
		if err != nil {
			t.Error(err)
		}
		return answer(env)
	}, spConfig(t, sp.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { rep.Close() })
	w.node(name)
	w.change(name, func(p *nodeState) { p.services[unicast.ServiceRep] = rep.URL() })
	return rep
}

func encoded(r *wirefmt.Reply) []byte {
	b, err := r.Append(nil)
	if err != nil {
		panic(err)
	}
	return b
}

// rawRequest sends env over a bare SP connection, and returns the reply.
func rawRequest(t *testing.T, url string, env *wirefmt.Envelope) wirefmt.Reply {
	t.Helper()
	b, err := env.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := rawBytes(t, within(t), url, b)
	if err != nil {
		t.Fatal(err)
	}
	reply, err := wirefmt.ParseReply(raw, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	return reply
}

func rawBytes(t *testing.T, ctx context.Context, url string, b []byte) ([]byte, error) {
	t.Helper()
	req, err := sp.DialRequestConn(within(t), url, spConfig(t, sp.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	defer req.Close()
	return req.Request(ctx, b)
}

// A reply that is not a valid answer to the message gives an Unknown outcome.
func TestInvalidReplyHasUnknownOutcome(t *testing.T) {
	w := newWorld()
	m := w.listen(t, "node1", nil, unicast.Config{})
	for name, answer := range map[string]func(wirefmt.Envelope) []byte{
		"garbage": func(wirefmt.Envelope) []byte { return []byte("hello") },
		"empty":   func(wirefmt.Envelope) []byte { return []byte{} },
		"another": func(env wirefmt.Envelope) []byte { return encoded(&wirefmt.Reply{ID: wirefmt.NewID(1, 1)}) },
		"large": func(env wirefmt.Envelope) []byte {
			return encoded(&wirefmt.Reply{ID: env.ID, Body: make([]byte, 1<<20+1)})
		},
	} {
		t.Run(name, func(t *testing.T) {
			w.fakeReplier(t, name, answer)
			wantFailure(t, m.Send(within(t), name, "", nil), unicast.Unknown)
		})
	}
	w.fakeReplier(t, "old", func(wirefmt.Envelope) []byte {
		return encoded(&wirefmt.Reply{Status: wirefmt.StatusMalformed, Text: "version 9"})
	})
	wantFailure(t, m.Send(within(t), "old", "", nil), unicast.NotDelivered, unicast.ErrNotUnderstood)
}

func TestInvalidMessagesAreRefusedAndCounted(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		handled := make(chan unicast.Message, 10)
		there := w.listen(t, "node2", on(func(_ context.Context, m unicast.Message) ([]byte, error) {
			handled <- m
			return nil, nil
		}), unicast.Config{MaxMessage: 1000})
		rep, pull := w.url("node2", unicast.ServiceRep), w.url("node2", unicast.ServicePull)
		send := func(edit func(*wirefmt.Envelope)) *wirefmt.Envelope {
			env := &wirefmt.Envelope{Kind: codec.KindSend, ID: wirefmt.NewID(9, 1), From: "x", To: "node2"}
			edit(env)
			return env
		}
		for _, row := range []struct {
			name string
			env  *wirefmt.Envelope
			want wirefmt.Status
		}{
			{"kind push", send(func(e *wirefmt.Envelope) { e.Kind = codec.KindPush }), wirefmt.StatusMalformed},
			{"kind gossip", send(func(e *wirefmt.Envelope) { e.Kind = codec.KindGossip }), wirefmt.StatusMalformed},
			{"too large", send(func(e *wirefmt.Envelope) { e.Body = make([]byte, 1001) }), wirefmt.StatusMalformed},
			{"wrong name", send(func(e *wirefmt.Envelope) { e.To = "node3" }), wirefmt.StatusWrongNode},
			{"wrong instance", send(func(e *wirefmt.Envelope) { e.ToInstance = 99 }), wirefmt.StatusWrongNode},
			{"reserved topic", send(func(e *wirefmt.Envelope) { e.Topic = "$x" }), wirefmt.StatusNoHandler},
		} {
			if got := rawRequest(t, rep, row.env); got.Status != row.want || got.ID != row.env.ID {
				t.Errorf("%s: got reply %+v, want %v", row.name, got, row.want)
			}
		}
		// A message that is not an envelope gets no reply, which its sender could mistake for data.
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(100*time.Millisecond, cancel)
		if raw, err := rawBytes(t, ctx, rep, []byte("hello")); !errors.Is(err, context.Canceled) {
			t.Errorf("a foreign message was answered with %q, %v", raw, err)
		}
		push, err := sp.DialPushConn(within(t), pull, spConfig(t, sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		defer push.Close()
		again := send(func(e *wirefmt.Envelope) { e.ID, e.Kind, e.Topic = wirefmt.NewID(9, 2), codec.KindPush, "twice" })
		for _, env := range []*wirefmt.Envelope{
			send(func(*wirefmt.Envelope) {}), again, again,
			send(func(e *wirefmt.Envelope) { e.Kind, e.To = codec.KindPush, "node3" }),
		} {
			b, _ := env.Append(nil)
			push.Send(within(t), b)
		}
		push.Send(within(t), []byte("hello"))
		testwait.For(t, "everything was counted", func() bool {
			s := there.Stats()
			return s.Foreign == 2 && s.NotUnderstood == 4 && s.Send.WrongNode == 2 && s.Push.WrongNode == 1 &&
				s.Push.Duplicates == 1 && s.Push.Handled == 1 &&
				peerOf(there, "x").PushesDropped == unicast.DroppedPushes{Duplicates: 1, WrongNode: 1}
		})
		if m := testwait.Receive(t, "message", handled); m.Topic != "twice" || len(handled) != 0 {
			t.Errorf("the handler got %+v and %d more, want only the push on topic twice", m, len(handled))
		}
	})
}

// Another node listens at node2's address.
func TestNodeAtAReusedPort(t *testing.T) {
	w := newWorld()
	w.listen(t, "node3", echo, unicast.Config{})
	w.node("node2")
	w.change("node2", func(p *nodeState) { p.services[unicast.ServiceRep] = w.nodes["node3"].services[unicast.ServiceRep] })
	m := w.listen(t, "node1", nil, unicast.Config{RestartWait: -1})
	err := m.Send(within(t), "node2", "", nil)
	wantFailure(t, err, unicast.NotDelivered, unicast.ErrWrongNode)
	if !strings.HasSuffix(err.Error(), ": another node answered: it is node3 (NOT DELIVERED)") {
		t.Error(err)
	}
	testwait.For(t, "the connection to the wrong node is closed", func() bool { return m.Stats().Connections == 0 })
	// The same node has restarted, and the Directory has another instance.
	w.change("node3", func(p *nodeState) { p.instance += 100 })
	wantFailure(t, m.Send(within(t), "node3", "", nil), unicast.NotDelivered, unicast.ErrWrongNode)
	_, err = m.Ping(within(t), "node2")
	wantFailure(t, err, unicast.NotDelivered, unicast.ErrWrongNode)
}
