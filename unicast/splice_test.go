package unicast_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testwait"
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// walled is the directory of a node that cannot reach node2, until the wall falls.
type walled struct {
	*directory
	ways map[string]*proxy // by service
}

func wall(t *testing.T, d *directory) *walled {
	w := &walled{d, make(map[string]*proxy)}
	for _, service := range []string{unicast.ServiceRep, unicast.ServicePull} {
		w.ways[service] = newProxy(t, tcp(d.w.url("node2", service)))
		w.ways[service].pause()
	}
	return w
}

func (w *walled) fall() {
	for _, way := range w.ways {
		way.resume()
	}
}

func (w *walled) Lookup(node, service string) (codec.Endpoint, error) {
	ep, err := w.directory.Lookup(node, service)
	if scheme, _, _ := strings.Cut(ep.URL, "://"); err == nil && node == "node2" {
		ep.URL = scheme + "://" + w.ways[service].addr
	}
	return ep, err
}

// tap is a network that records the bytes which its node writes to dialed connections.
type tap struct {
	underlay.Network
	mu   sync.Mutex
	seen []byte
}

type tapped struct {
	net.Conn
	tap *tap
}

func (n *tap) DialContext(ctx context.Context, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, address)
	if err != nil {
		return nil, err
	}
	return tapped{conn, n}, nil
}

func (c tapped) Write(b []byte) (int, error) {
	c.tap.mu.Lock()
	c.tap.seen = append(c.tap.seen, b...)
	c.tap.mu.Unlock()
	return c.Conn.Write(b)
}

func traced(t *testing.T) (context.Context, codec.Headers) {
	h, err := codec.NewHeaders("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
	if err != nil {
		t.Fatal(err)
	}
	return unicast.WithHeaders(within(t), h), h
}

// everyKind returns a Mux that reports messages and streams to came.
func everyKind(came chan unicast.Message) *unicast.Mux {
	mux := unicast.NewMux()
	mux.Route("*", noted(came))
	mux.RouteStream("*", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		body, err := s.Recv(ctx)
		came <- unicast.Message{Topic: s.Topic(), Headers: s.Headers(), Body: body}
		return err
	}))
	return mux
}

// sendEveryKind sends five messages.
func sendEveryKind(ctx context.Context, m *unicast.Messenger, node string, body []byte) error {
	s, err := m.Stream(ctx, node, "stream")
	if err != nil {
		return err
	}
	_, err = m.Request(ctx, node, "request", body)
	return errors.Join(err, s.Send(ctx, body), s.CloseWrite(ctx), m.Push(ctx, node, "push", body),
		m.Send(ctx, node, "send", body), m.Send(ctx, node, "accepted", body, unicast.Accepted))
}

func TestHeadersOnEveryKind(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, came, cfg := newWorld(), make(chan unicast.Message, 5), unicast.Config{MaxMessage: 8 << 10}
		m := w.listen(t, "node1", everyKind(came), cfg)
		w.listen(t, "node2", everyKind(came), cfg)
		w.listen(t, "old", everyKind(came), unicast.Level1(cfg))
		ctx, h := traced(t)
		for node, want := range map[string]codec.Headers{"node1": h, "node2": h, "old": {}} {
			if err := sendEveryKind(ctx, m, node, make([]byte, cfg.MaxMessage)); err != nil {
				t.Fatal(err)
			}
			for range 5 {
				if got := testwait.Receive(t, "a message", came); got.Headers != want {
					t.Errorf("%s at %s has %v", got.Topic, node, got.Headers)
				}
			}
		}
		if n := m.Stats().HeadersDropped; n != 5 {
			t.Errorf("%d dropped headers are counted", n)
		}
	})
}

// Every kind of message passes a relay with its headers. With certificates the relay sees only ciphertext.
func TestSplicedRelay(t *testing.T) {
	for name, c := range map[string]struct {
		proven bool
		relay  unicast.Config
	}{
		"plain":                   {},
		"certificates":            {proven: true},
		"plain, in frames":        {relay: unicast.Level2(unicast.Config{})},
		"certificates, in frames": {proven: true, relay: unicast.Level2(unicast.Config{})},
	} {
		runSimulated(t, name, func(t *testing.T) {
			w, proven := newSecured(t), c.proven
			node := w.world.node
			if proven {
				node = func(name string) *directory { return w.node(t, name) }
			}
			came, ended := make(chan unicast.Message, 5), make(chan error, 1)
			mux := everyKind(came)
			abandoned, abandon := context.WithCancel(within(t))
			mux.Func("slow", func(ctx context.Context, _ unicast.Message) ([]byte, error) {
				abandon()
				<-ctx.Done()
				ended <- ctx.Err()
				return nil, nil
			})
			listen(t, node("node2"), mux, unicast.Config{})
			m := listen(t, wall(t, node("node1")), deaf, unicast.Config{})
			wire := &tap{Network: networkOf(t)}
			networks.Store(t, wire)
			relay := listen(t, node("node3"), deaf, c.relay)

			ctx, h := traced(t)
			body := bytes.Repeat([]byte("a secret "), 10_000)
			if err := sendEveryKind(ctx, m, "node2", body); err != nil {
				t.Fatal(err)
			}
			for range 5 {
				got := testwait.Receive(t, "a message", came)
				if got.Headers != h || !bytes.Equal(got.Body, body) || got.Topic != "stream" && (got.Via != "node3" || got.Proven != proven) {
					t.Errorf("%s: via %q, proven %v, %v", got.Topic, got.Via, got.Proven, got.Headers)
				}
			}
			wantFailure(t, m.Send(abandoned, "node2", "slow", nil), unicast.Unknown, context.Canceled)
			if err := testwait.Receive(t, "the handler ends", ended); err != context.Canceled {
				t.Errorf("the handler ended with %v", err)
			}
			if err := relay.Shutdown(within(t)); err != nil || relay.Stats().Relay.PassedOn != 4 { // calls, large calls, frames, pushes
				t.Errorf("%v, %+v", err, relay.Stats().Relay)
			}
			if readable := bytes.Contains(wire.seen, []byte("a secret")); readable == proven || len(wire.seen) < 5*len(body) {
				t.Errorf("the relay forwarded %d bytes, readable: %v", len(wire.seen), readable)
			}
		})
	}
}

func TestPushesLeaveTheRelayInOrder(t *testing.T) {
	simulated(t, func(t *testing.T) {
		const n = 400
		w, came := newWorld(), make(chan unicast.Message, n)
		w.listen(t, "node2", noted(came), unicast.Config{})
		w.listen(t, "node3", deaf, unicast.Config{})
		dir := wall(t, w.node("node1"))
		m := listen(t, dir, nil, unicast.Config{})
		for i := range n {
			if err := m.Push(t.Context(), "node2", "", fmt.Append(nil, i)); err != nil {
				t.Fatal(err)
			}
			if time.Sleep(10 * time.Millisecond); i == 100 {
				dir.fall()
			}
		}
		for i := range n {
			got := testwait.Receive(t, "a push", came)
			if string(got.Body) != fmt.Sprint(i) || i < 100 && got.Via != "node3" || i == n-1 && got.Via != "" {
				t.Fatalf("push %d is %s, via %q", i, got.Body, got.Via)
			}
		}
	})
}

func TestSplicesAreBounded(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		node2 := w.node("node2")
		listen(t, node2, echo, unicast.Config{})
		w.listen(t, "node3", echo, unicast.Config{})
		w.listen(t, "off", echo, unicast.Config{Relay: unicast.RelayOff})
		var conn *sp.RequestConn
		ask := func(relay string, op codec.SpliceOp, to, want string) {
			t.Helper()
			var err error
			if conn, err = sp.DialRequestConn(within(t), w.url(relay, unicast.ServiceRep), spConfig(t, sp.Config{})); err != nil {
				t.Fatal(err)
			}
			own := conn
			t.Cleanup(func() { own.Close() })
			env := codec.Envelope{Kind: codec.KindPing, From: "node1", To: relay, Topic: "$splice",
				Body: codec.SpliceFrame{Op: op, Instance: node2.instance, Data: []byte(to)}.Append(nil)}
			b, _ := env.Append(nil)
			b, _ = conn.Request(within(t), b)
			if r, err := codec.ParseReply(b, codec.MaxBody); err != nil || !strings.Contains(r.Text, want) || (r.Text == "") != (want == "") {
				t.Fatalf("%q, %v; want %q", r.Text, err, want)
			}
		}
		ask("off", codec.SpliceCalls, "node2", "turned off")
		ask("node3", codec.SpliceCalls, tcp(w.url("node2", unicast.ServiceRep)), "unknown node")
		ask("node3", codec.SpliceCalls, "node3", "relay itself")
		ask("node3", codec.SpliceCalls, "off", "restarted")
		ask("node3", codec.SpliceWrite, "data", "state")
		ask("node3", codec.SpliceCalls, "node1", "sender")
		w.node("web")
		other := newRawPeer(t, "HTTP/1.1 400 Bad Request", true)
		w.change("web", func(p *place) { p.instance, p.services[unicast.ServiceRep] = node2.instance, other.url })
		ask("node3", codec.SpliceCalls, "web", "handshake")
		conn.Close()
		time.Sleep(time.Second)
		for range 32 {
			ask("node3", codec.SpliceCalls, "node2", "")
		}
		last := conn
		ask("node3", codec.SpliceCalls, "node2", "busy")
		last.Close()
		time.Sleep(time.Second)
		ask("node3", codec.SpliceCalls, "node2", "")
	})
}

// Calls go directly, so their liveness checks say nothing about the relay of the pushes.
func TestPushesLeaveASilentRelay(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, came := newWorld(), make(chan unicast.Message, 2)
		w.listen(t, "node2", noted(came), unicast.Config{})
		sender, relay := wall(t, w.node("node1")), wall(t, w.node("node3"))
		sender.ways[unicast.ServiceRep].resume()
		relay.fall()
		listen(t, relay, deaf, unicast.Config{})
		m := listen(t, sender, nil, unicast.Config{})
		push(t, m, "", "")
		testwait.Receive(t, "the first push", came)
		w.listen(t, "node4", deaf, unicast.Config{})
		for _, way := range relay.ways {
			way.pause()
		}
		time.Sleep(6 * time.Second)
		push(t, m, "", "")
		if got := testwait.Receive(t, "the second push", came); got.Via != "node4" {
			t.Errorf("via %q", got.Via)
		}
	})
}
