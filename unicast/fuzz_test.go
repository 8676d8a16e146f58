package unicast

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"iter"
	"log/slog"
	"net"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/once"
)

// nowhere is a Directory of one node, in which every lookup fails.
type nowhere struct{}

var errNowhere = errors.New("nowhere")

func (nowhere) Name() string                                   { return "node1" }
func (nowhere) Instance() uint64                               { return 42 }
func (nowhere) BindHost() string                               { return "127.0.0.1" }
func (nowhere) Lookup(_, _ string) (e codec.Endpoint, _ error) { return e, errNowhere }
func (nowhere) Advertise(_, _ string) error                    { return nil }
func (nowhere) Withdraw(string) error                          { return nil }
func (nowhere) Providers(ctx context.Context, _ string) iter.Seq[map[string]codec.Endpoint] {
	return func(func(map[string]codec.Endpoint) bool) { <-ctx.Done() }
}

// FuzzReceive feeds untrusted input to both endpoints.
func FuzzReceive(f *testing.F) {
	seed := func(e wirefmt.Envelope) {
		b, err := e.Append(nil)
		if err != nil {
			f.Fatal(err)
		}
		fuzzing.Add(f, b)
		fuzzing.Add(f, b[:len(b)-1])
		fuzzing.Add(f, append(b, 0))
	}
	for kind := codec.KindPush; kind <= codec.KindBroadcast; kind++ {
		seed(wirefmt.Envelope{Kind: kind, ID: wirefmt.NewID(1, uint64(kind)), From: "x", To: "node1", ToInstance: 42, Topic: "a", Body: []byte("b")})
	}
	seed(wirefmt.Envelope{Kind: codec.KindRequest, ID: wirefmt.NewID(2, 1), From: "x", To: "node1", Topic: "panic"})
	seed(wirefmt.Envelope{Kind: codec.KindRequest, ID: wirefmt.NewID(2, 2), From: "x", To: "node1", Topic: "$reserved"})
	seed(wirefmt.Envelope{Kind: codec.KindRequest, ID: wirefmt.NewID(2, 3), From: "x", To: "node1", Timeout: 1, Topic: "error"})
	seed(wirefmt.Envelope{Kind: codec.KindSend, ID: wirefmt.NewID(2, 4), From: "x", To: "node2"})
	seed(wirefmt.Envelope{Kind: codec.KindSend, ID: wirefmt.NewID(2, 5), From: "x", To: "node1", Body: make([]byte, 200)})
	fuzzing.Add(f, []byte("hello"))
	fuzzing.Add(f, []byte{})

	m, err := ListenOn(nowhere{}, nil, Config{MaxMessage: 100, Logger: slog.New(slog.NewTextHandler(io.Discard, nil))})
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { m.Close() })
	var handled *Message
	instance := uint64(1 << 32)
	m.handler = HandlerFunc(func(_ context.Context, msg Message) ([]byte, error) {
		handled = &msg
		switch msg.Topic {
		case "panic":
			panic(msg.Body)
		case "error":
			return nil, errors.New(string(msg.Body))
		}
		return msg.Body, nil
	})
	f.Fuzz(func(t *testing.T, b []byte) {
		m.seen, m.keys = once.Seen{}, once.Keys{} // an earlier input may have had this id or key
		m.seen.Start(time.Now())
		in := sp.Inbound{Body: b, Remote: &net.TCPAddr{}}
		env, parseErr := wirefmt.ParseEnvelope(b, m.cfg.maxReserved())
		if env.Extras.Accept || isJob(&env) && env.Kind == codec.KindPush {
			return // such a message is acknowledged first and handled in another goroutine
		}
		check := func(endpoint string, kinds ...codec.Kind) {
			if handled == nil {
				return
			}
			if parseErr != nil || env.To != "node1" || env.ToInstance != 0 && env.ToInstance != 42 ||
				len(env.Body) > 100 || protocol.IsReserved(env.Topic) {
				t.Errorf("%s: the handler got the invalid message %+v", endpoint, env)
			}
			if slices.Contains(kinds, handled.Kind) {
				return
			}
			t.Errorf("%s: the handler got a message of the wrong kind %v", endpoint, handled.Kind)
		}
		var first *wirefmt.Reply
		for again := range 2 {
			handled = nil
			raw := m.onRequest(context.Background(), in)
			check("REP", codec.KindSend, codec.KindRequest)
			if again > 0 && handled != nil {
				t.Error("a message was handled twice")
			}
			if raw == nil {
				continue
			}
			reply, err := wirefmt.ParseReply(raw, m.cfg.MaxMessage)
			if err != nil {
				t.Fatalf("the node's own reply does not parse: %v", err)
			}
			if id, ok := wirefmt.EnvelopeID(b); reply.ID != id || !ok && reply.Status != wirefmt.StatusMalformed {
				t.Errorf("got reply %+v, want one for message %v", reply, id)
			}
			if again > 0 && !reflect.DeepEqual(*first, reply) {
				t.Errorf("got reply %+v, but %+v for the duplicate", *first, reply)
			}
			first = &reply
			if (reply.Status == wirefmt.StatusOK || reply.Status == wirefmt.StatusHandlerError) && handled == nil && again == 0 &&
				env.Kind != codec.KindPing && env.Topic != protocol.TopicCancel && env.Topic != protocol.TopicStream {
				t.Errorf("got reply %+v although no handler ran", reply)
			}
		}
		handled = nil
		m.onPush(context.Background(), in)
		check("PULL", codec.KindPush)

		// A duplicate costs less than a new message, so each run uses a new instance.
		fresh := sp.Inbound{Body: bytes.Clone(b), Remote: in.Remote}
		fuzzing.Allocs(t, len(b), func() {
			if _, ok := wirefmt.EnvelopeID(b); ok {
				instance++
				binary.BigEndian.PutUint64(fresh.Body[4:], instance)
			}
			_ = m.onRequest(context.Background(), fresh)
			m.onPush(context.Background(), fresh)
		})
	})
}
