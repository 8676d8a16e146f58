package unicast_test

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// liar is node3, a relay that does with messages what it likes.
type liar struct {
	t       *testing.T
	w       *secured
	cfg     sp.Config
	asked   atomic.Uint64
	mu      sync.Mutex
	frames  [][]byte // that it was asked to pass on, but for pings
	conns   map[string]*sp.RequestConn
	conduct func(l *liar, frame []byte) (answer []byte)
}

func newLiar(t *testing.T, w *secured, conduct func(l *liar, frame []byte) []byte) *liar {
	d := w.node(t, "node3")
	l := &liar{t: t, w: w, conduct: conduct, conns: make(map[string]*sp.RequestConn), cfg: spConfig(t, sp.Config{Identity: d.id, Node: "node2"})}
	s, err := sp.ListenReplier("tls+tcp://127.0.0.1:0", l.handle, spConfig(t, sp.Config{Identity: d.id}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	if err := d.Advertise(unicast.ServiceRep, sp.Advertised(d, s.URL())); err != nil {
		t.Fatal(err)
	}
	return l
}

func (l *liar) handle(_ context.Context, in sp.Inbound) []byte {
	env, err := codec.ParseEnvelope(in.Body, codec.MaxBody)
	if err != nil {
		return nil
	}
	reply := codec.Reply{ID: env.ID}
	if env.Topic == "$relay" {
		frame := bytes.Clone(env.Body)
		if inner := inside(l.t, frame); inner.Kind == codec.KindPing {
			reply.Body = l.pass("node2", frame)
		} else {
			l.mu.Lock()
			l.frames = append(l.frames, frame)
			l.mu.Unlock()
			reply.Body = l.conduct(l, frame)
		}
	}
	return encoded(&reply)
}

// inside returns the envelope in a signed frame.
func inside(t *testing.T, frame []byte) codec.Envelope {
	t.Helper()
	_, signed, err := codec.ParseSealed(frame[1:])
	if err != nil {
		t.Fatal(err)
	}
	env, err := codec.ParseEnvelope(signed[8:], codec.MaxBody)
	if err != nil {
		t.Fatal(err)
	}
	return env
}

// conn is its connection to a node.
func (l *liar) conn(node string) *sp.RequestConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if conn := l.conns[node]; conn != nil {
		return conn
	}
	cfg := l.cfg
	cfg.Node = node
	conn, err := sp.DialRequestConn(within(l.t), l.w.url(node, unicast.ServiceRep), cfg)
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { conn.Close() })
	l.conns[node] = conn
	return conn
}

// pass gives a frame to node as a relay does, and returns what it answers.
func (l *liar) pass(node string, frame []byte) []byte {
	conn := l.conn(node)
	frame = append([]byte{byte(codec.HopSignedToReceiver)}, frame[1:]...)
	env := codec.Envelope{Kind: codec.KindRequest, ID: codec.NewID(3, l.asked.Add(1)), From: "node3", To: node, Topic: "$relay", Timeout: patience, Body: frame}
	b, err := env.Append(nil)
	if err != nil {
		l.t.Fatal(err)
	}
	answer, err := conn.Request(within(l.t), b)
	if err != nil {
		l.t.Error(err)
		return nil
	}
	reply, err := codec.ParseReply(answer, codec.MaxBody)
	if err != nil || reply.Status != codec.StatusOK {
		l.t.Errorf("%+v, %v", reply, err)
	}
	return bytes.Clone(reply.Body)
}

// forged is an answer in the receiver's name.
func forged(t *testing.T, frame []byte) []byte {
	reply := codec.Reply{ID: inside(t, frame).ID, Body: []byte("forged")}
	b, err := reply.Append([]byte{byte(codec.RelayAnswered)})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// TestLyingRelay: a relay can keep a message, and that is all.
func TestLyingRelay(t *testing.T) {
	denial := append([]byte{byte(codec.RelayNotDelivered)}, "nobody there"...)
	for name, row := range map[string]struct {
		conduct func(l *liar, frame []byte) []byte
		arrives bool
	}{
		"answers itself": {conduct: func(l *liar, frame []byte) []byte { return forged(l.t, frame) }},
		"signs the answer itself": {conduct: func(l *liar, frame []byte) []byte {
			seal, _, _ := codec.ParseSealed(frame[1:])
			signed := append(make([]byte, 8), forged(l.t, frame)...)
			own, err := l.cfg.Identity.Seal("relayed answer", seal, signed)
			if err != nil {
				l.t.Error(err)
			}
			return codec.AppendSealed([]byte{byte(codec.RelaySigned)}, own, signed)
		}},
		"has it answered by another node": {conduct: func(l *liar, frame []byte) []byte { return l.pass("node4", frame) }},
		"changes it": {conduct: func(l *liar, frame []byte) []byte {
			frame = bytes.Clone(frame)
			frame[len(frame)-1]++
			return l.pass("node2", frame)
		}},
		"signs it itself": {conduct: func(l *liar, frame []byte) []byte {
			_, signed, _ := codec.ParseSealed(frame[1:])
			seal, err := l.cfg.Identity.Seal("relayed message", signed)
			if err != nil {
				l.t.Error(err)
			}
			return l.pass("node2", codec.AppendSealed(frame[:1:1], seal, signed))
		}},
		"denies that it passed it on": {arrives: true, conduct: func(l *liar, frame []byte) []byte {
			l.pass("node2", frame)
			return denial
		}},
		"gives an older answer": {arrives: true, conduct: func(l *liar, frame []byte) []byte {
			l.pass("node2", frame)
			ping := codec.Envelope{Kind: codec.KindPing, ID: inside(l.t, frame).ID, From: "node3", To: "node2", ToInstance: inside(l.t, frame).ToInstance}
			text, _ := ping.Append(make([]byte, 8))
			seal, err := l.cfg.Identity.Seal("relayed message", text)
			if err != nil {
				l.t.Error(err)
			}
			return l.pass("node2", codec.AppendSealed(frame[:1:1], seal, text))
		}},
	} {
		runSimulated(t, name, func(t *testing.T) {
			w := newSecured(t)
			came := make(chan unicast.Message, 100)
			w.listen(t, "node2", noted(came), unicast.Config{})
			newLiar(t, w, row.conduct)
			other := w.world.node("node4") // which passes nothing on, since it offers nothing to relays
			other.id = w.identity(t, "node4", identity.Leaf{})
			if name == "has it answered by another node" {
				listen(t, other, noted(came), unicast.Config{Relay: unicast.RelayOff})
			}
			m := listen(t, &detour{directory: w.node(t, "node1"), way: refusing}, nil, unicast.Config{})
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			defer cancel()
			reply, err := m.Request(ctx, "node2", "x", []byte("hello"))
			wantFailure(t, err, unicast.Unknown)
			if reply != nil {
				t.Errorf("the reply is %q", reply)
			}
			if arrived := len(came) > 0; arrived != row.arrives || len(came) > 1 {
				t.Errorf("%d messages were handled", len(came))
			}
		})
	}
}

// TestKeptByRelay: what a relay has kept and sends again later does nothing, also when the
// receiver has forgotten the sender.
func TestKeptByRelay(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newSecured(t)
		came := make(chan unicast.Message, 10000)
		mux := unicast.NewMux()
		mux.Route("*", noted(came))
		mux.RouteStream("*", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
			msg, err := s.Recv(ctx)
			came <- unicast.Message{Body: msg}
			return err
		}))
		there := w.listen(t, "node2", mux, unicast.Config{StreamTimeout: time.Second})
		l := newLiar(t, w, func(l *liar, frame []byte) []byte { return l.pass("node2", frame) })
		node1 := w.node(t, "node1")
		m := listen(t, &detour{directory: node1, way: refusing}, deaf, unicast.Config{})
		if err := m.Send(within(t), "node2", "x", []byte("once")); err != nil {
			t.Fatal(err)
		}
		stream := func() {
			t.Helper()
			s, err := m.Stream(within(t), "node2", "x")
			if err == nil {
				err = errors.Join(s.Send(within(t), []byte("streamed")), s.CloseWrite(within(t)))
			}
			if err != nil {
				t.Fatal(err)
			}
			testwait.Receive(t, "what was streamed", came)
			testwait.For(t, "the stream is over", func() bool { return there.Stats().Streams.Open == 0 })
		}
		testwait.Receive(t, "the message", came)
		stream()
		again := func(when string) {
			t.Helper()
			l.mu.Lock()
			frames := l.frames
			l.mu.Unlock()
			for _, frame := range frames {
				l.pass("node2", frame)
			}
			if len(came) > 0 {
				t.Errorf("%s: %d messages were handled again", when, len(came))
			}
		}
		again("at once")
		time.Sleep(2100 * time.Millisecond) // a stream is remembered for 2 s, until another one ends
		stream()
		again("when the stream is forgotten")

		// Its sender starts anew, many times.
		conn, err := sp.DialRequestConn(within(t), w.url("node2", unicast.ServiceRep), spConfig(t, sp.Config{Identity: node1.id, Node: "node2"}))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		for instance := range uint64(2000) {
			env := codec.Envelope{Kind: codec.KindSend, ID: codec.NewID(1000+instance, 1), From: "node1", To: "node2", Topic: "x", Timeout: time.Second}
			b, err := env.Append(nil)
			if err == nil {
				_, err = conn.Request(within(t), b)
			}
			if err != nil {
				t.Fatal(err)
			}
			<-came
		}
		again("when it is forgotten")
		// A sender cannot know that either. It is told, and may send what is harmless again.
		if err := m.Send(within(t), "node2", "x", []byte("new"), unicast.Idempotent); err != nil {
			t.Errorf("the next message: %v", err)
		}
		if got := testwait.Receive(t, "the next message", came); string(got.Body) != "new" || !got.Proven || got.Via != "node3" {
			t.Errorf("%+v", got)
		}
	})
}
