package unicast_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

var plainOn = unicast.Config{Plain: unicast.PlainOn}

// plainReq connects to a node's plain request endpoint, as a program that is not a Parley node would.
func (w *world) plainReq(t *testing.T, name string) *sp.RequestConn {
	t.Helper()
	req, err := sp.DialRequestConn(within(t), w.url(name, unicast.ServicePlainRep), spConfig(t, sp.Config{MaxMessage: 16 << 20}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { req.Close() })
	return req
}

func (w *world) plainPush(t *testing.T, name string) *sp.PushConn {
	t.Helper()
	push, err := sp.DialPushConn(within(t), w.url(name, unicast.ServicePlainPull), spConfig(t, sp.Config{MaxMessage: 16 << 20}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { push.Close() })
	return push
}

// unanswered sends a request, waits until done reports true, and fails the test if there was a reply.
func unanswered(t *testing.T, req *sp.RequestConn, body string, done func() bool) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	replied := make(chan error, 1)
	go func() {
		reply, err := req.Request(ctx, []byte(body))
		if err == nil {
			t.Errorf("%q was answered with %q", body, reply)
		}
		replied <- err
	}()
	testwait.For(t, body+" was processed", done)
	cancel()
	if err := testwait.Receive(t, "the request returns", replied); !errors.Is(err, context.Canceled) {
		t.Errorf("%q: got %v, want context.Canceled", body, err)
	}
}

func TestPlainServiceNamesMatchPackageSP(t *testing.T) {
	for role, service := range map[string]string{"rep": unicast.ServicePlainRep, "pull": unicast.ServicePlainPull} {
		if name, err := sp.ServiceName(role, role); err != nil || name != service {
			t.Errorf("the %s service is %s, but sp.ServiceName returns %s, %v", role, service, name, err)
		}
	}
}

func TestPlainOff(t *testing.T) {
	w := newWorld()
	w.listen(t, "node1", echo, unicast.Config{})
	for _, service := range []string{unicast.ServicePlainRep, unicast.ServicePlainPull} {
		if url := w.url("node1", service); url != "" {
			t.Errorf("without PlainOn, %s is advertised at %s", service, url)
		}
	}
}

func TestPlainRequest(t *testing.T) {
	w := newWorld()
	got := make(chan unicast.Message, 1)
	cfg := plainOn
	cfg.MaxMessage = 100_000
	m := w.listen(t, "node1", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		if d, limited := ctx.Deadline(); !limited || time.Until(d) > time.Hour {
			t.Errorf("the handler's deadline is %v, want one within an hour", d)
		}
		got <- m
		return m.Body, nil
	}), cfg)
	req := w.plainReq(t, "node1")
	envelope, _ := (&wirefmt.Envelope{Kind: codec.KindPing, From: "x", To: "node1", Topic: "$x"}).Append(nil)
	ids := make(map[codec.ID]bool)
	for what, body := range map[string][]byte{
		"empty":         {},
		"text":          []byte("hello"),
		"binary":        {0, 1, 0xff, '\n'},
		"20 KB":         bytes.Repeat([]byte("x"), 20_000),
		"limit":         bytes.Repeat([]byte("x"), cfg.MaxMessage),
		"like envelope": envelope,
	} {
		reply, err := req.Request(within(t), body)
		if err != nil || !bytes.Equal(reply, body) {
			t.Errorf("%s: got a reply of %d bytes, %v; want an echo", what, len(reply), err)
		}
		msg := testwait.Receive(t, what, got)
		if !msg.Plain || msg.From != "" || msg.Topic != "" || msg.Kind != codec.KindRequest || !bytes.Equal(msg.Body, body) {
			t.Errorf("%s: the handler got %+v, want a plain request with the body and no sender or topic", what, msg)
		}
		if len(body) == 0 && msg.Body != nil {
			t.Errorf("got empty body %v, want nil", msg.Body)
		}
		if addr, ok := msg.Remote.(*net.TCPAddr); !ok || !addr.IP.IsLoopback() {
			t.Errorf("%s: got Remote %v, want a loopback address", what, msg.Remote)
		}
		ids[msg.ID] = true
	}
	if len(ids) != 6 {
		t.Errorf("6 messages had %d distinct IDs, want 6", len(ids))
	}
	if _, err := req.Request(within(t), make([]byte, cfg.MaxMessage+1)); !errors.Is(err, sp.ErrConnectionLost) {
		t.Errorf("one byte over the limit: got %v, want ErrConnectionLost", err)
	}
	s := m.Stats()
	if p := s.PlainRequest; p.Received != 6 || p.Handled != 6 || p.BytesReceived != uint64(20_009+cfg.MaxMessage+len(envelope)) {
		t.Errorf("got %+v, want 6 received and handled, with all their bytes", p)
	}
	if s.PlainRepListener.TooLarge != 1 || s.Request.Received != 0 || s.Foreign != 0 {
		t.Errorf("got stats %+v, want one oversized plain request and no node requests", s)
	}
}

func TestPlainPush(t *testing.T) {
	w := newWorld()
	box := unicast.NewInbox(0, 0)
	cfg := plainOn
	cfg.MaxMessage = 1000
	m := w.listen(t, "node1", box, cfg)
	push := w.plainPush(t, "node1")
	for _, body := range []string{"", "hello", strings.Repeat("x", cfg.MaxMessage)} {
		if err := push.Send(within(t), []byte(body)); err != nil {
			t.Fatal(err)
		}
		msg, err := box.Recv(within(t))
		if err != nil || string(msg.Body) != body || !msg.Plain || msg.From != "" || msg.Kind != codec.KindPush || msg.Remote == nil {
			t.Errorf("got %+v, %v; want a plain push with the body and no sender", msg, err)
		}
	}
	// An Inbox does not answer.
	unanswered(t, w.plainReq(t, "node1"), "hello", func() bool { return m.Stats().PlainRequest.NoListener == 1 })
	if err := push.Send(within(t), make([]byte, cfg.MaxMessage+1)); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "the oversized push is refused", func() bool { return m.Stats().PlainPullListener.TooLarge == 1 })
	if s := m.Stats(); s.PlainPush.Received != 3 || s.PlainPush.Handled != 3 || s.Push.Received != 0 {
		t.Errorf("got stats %+v, want 3 plain pushes handled and no node pushes", s)
	}
}

func TestPlainMessagesAreRoutedByEmptyTopic(t *testing.T) {
	w := newWorld()
	mux := unicast.NewMux()
	m := w.listen(t, "node1", mux, plainOn)
	if err := mux.Route("orders.*", named("orders")); err != nil {
		t.Fatal(err)
	}
	req := w.plainReq(t, "node1")
	unanswered(t, req, "nobody", func() bool { return m.Stats().PlainRequest.NoListener == 1 })
	for _, pattern := range []string{"*", ""} {
		if err := mux.Route(pattern, named("it was "+pattern)); err != nil {
			t.Fatal(err)
		}
		if reply, err := req.Request(within(t), nil); string(reply) != "it was "+pattern || err != nil {
			t.Errorf("got %q, %v; want the reply of route %q", reply, err, pattern)
		}
	}
	// A borrowed body may be used as the reply.
	mux.Unroute("")
	if err := mux.Route("", unicast.Borrow(on(func(_ context.Context, m unicast.Message) ([]byte, error) {
		return bytes.ToUpper(m.Body[:3]), nil
	}))); err != nil {
		t.Fatal(err)
	}
	if reply, err := req.Request(within(t), []byte("hello")); string(reply) != "HEL" || err != nil {
		t.Errorf("got %q, %v; want HEL", reply, err)
	}
	mux.Unroute("")
	if err := mux.Route("", unicast.Borrow(echo)); err != nil {
		t.Fatal(err)
	}
	large := bytes.Repeat([]byte("large"), 100_000)
	if reply, err := req.Request(within(t), large); !bytes.Equal(reply, large) || err != nil {
		t.Errorf("got %d bytes, %v; want an echo of %d", len(reply), err, len(large))
	}
}

func TestFailedPlainMessagesAreCountedButNotAnswered(t *testing.T) {
	w := newWorld()
	cfg := plainOn
	cfg.MaxMessage = 100
	m := w.listen(t, "node1", on(func(_ context.Context, m unicast.Message) ([]byte, error) {
		switch string(m.Body) {
		case "error":
			return nil, errors.New("out of paper")
		case "panic":
			panic("out of ink")
		case "goexit":
			runtime.Goexit()
		case "large":
			return make([]byte, 101), nil
		case "busy":
			return nil, unicast.ErrBusy
		}
		return nil, nil
	}), cfg)
	req, push := w.plainReq(t, "node1"), w.plainPush(t, "node1")
	for body, count := range map[string]func(unicast.KindStats) uint64{
		"error": func(s unicast.KindStats) uint64 { return s.HandlerErrors },
		"panic": func(s unicast.KindStats) uint64 { return s.HandlerPanics },
		"busy":  func(s unicast.KindStats) uint64 { return s.Busy },
	} {
		unanswered(t, req, body, func() bool { return count(m.Stats().PlainRequest) == 1 })
		if err := push.Send(within(t), []byte(body)); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "it was counted", func() bool { return count(m.Stats().PlainPush) == 1 })
	}
	unanswered(t, req, "large", func() bool { return m.Stats().PlainRequest.RepliesTooLarge == 1 })
	unanswered(t, req, "goexit", func() bool { return m.Stats().PlainRequest.HandlerPanics == 2 })
	if reply, err := req.Request(within(t), []byte("fine")); err != nil || len(reply) != 0 {
		t.Errorf("after the failures: got %q, %v; want an empty reply", reply, err)
	}
	testwait.For(t, "nothing is being handled", func() bool { return m.Stats().Handling == 0 })
}

// At most InFlight plain messages of each kind are handled concurrently, and they do not block messages from nodes.
func TestPlainConcurrencyIsLimited(t *testing.T) {
	w := newWorld()
	var now, most atomic.Int32
	let := make(chan struct{})
	cfg := plainOn
	cfg.InFlight = 4
	m := w.listen(t, "node1", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		if !m.Plain {
			return m.Body, nil
		}
		n := now.Add(1)
		defer now.Add(-1)
		for old := most.Load(); n > old && !most.CompareAndSwap(old, n); old = most.Load() {
		}
		select {
		case <-let:
			return m.Body, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}), cfg)
	var wg sync.WaitGroup
	const clients = 12
	for range clients {
		req, push := w.plainReq(t, "node1"), w.plainPush(t, "node1")
		wg.Go(func() {
			if reply, err := req.Request(within(t), []byte("x")); err != nil || string(reply) != "x" {
				t.Errorf("got %q, %v; want x", reply, err)
			}
		})
		wg.Go(func() {
			if err := push.Send(within(t), []byte("x")); err != nil {
				t.Error(err)
			}
		})
	}
	testwait.For(t, "all messages have arrived", func() bool {
		s := m.Stats()
		return s.PlainRequest.Received == clients && s.PlainPush.Received == clients && now.Load() == 8
	})
	node2 := w.listen(t, "node2", nil, unicast.Config{})
	if reply, err := node2.Request(within(t), "node1", "", []byte("peer")); err != nil || string(reply) != "peer" {
		t.Errorf("concurrent request from a node: got %q, %v; want peer", reply, err)
	}
	close(let)
	wg.Wait()
	testwait.For(t, "all was handled", func() bool {
		s := m.Stats()
		return s.PlainRequest.Handled == clients && s.PlainPush.Handled == clients
	})
	if most.Load() > 8 {
		t.Errorf("%d plain messages were handled concurrently, want at most 4 of each kind", most.Load())
	}
}

func TestPlainClientDisconnectCancelsHandler(t *testing.T) {
	w := newWorld()
	b := newBlock()
	m := w.listen(t, "node1", b, plainOn)
	req := w.plainReq(t, "node1")
	asked := make(chan error, 1)
	go func() {
		_, err := req.Request(within(t), []byte("x"))
		asked <- err
	}()
	testwait.Receive(t, "the request", b.arrived)
	req.Close()
	testwait.Receive(t, "the request returns", asked)
	testwait.For(t, "the handler returns", func() bool { return m.Stats().PlainRequest.HandlerErrors == 1 && m.Stats().Handling == 0 })
}

func TestPlainShutdown(t *testing.T) {
	w := newWorld()
	b := newBlock()
	m := w.listen(t, "node1", b, plainOn)
	req, push := w.plainReq(t, "node1"), w.plainPush(t, "node1")
	asked := make(chan string, 1)
	go func() {
		reply, err := req.Request(within(t), []byte("x"))
		if err != nil {
			t.Error(err)
		}
		asked <- string(reply)
	}()
	if err := push.Send(within(t), []byte("y")); err != nil {
		t.Fatal(err)
	}
	testwait.Receive(t, "one", b.arrived)
	testwait.Receive(t, "the other", b.arrived)
	down := make(chan error, 1)
	go func() { down <- m.Shutdown(within(t)) }()
	testwait.For(t, "it is not advertised", func() bool {
		return w.url("node1", unicast.ServicePlainRep)+w.url("node1", unicast.ServicePlainPull) == ""
	})
	close(b.release)
	if err := testwait.Receive(t, "shutdown", down); err != nil {
		t.Errorf("shutdown: %v", err)
	}
	if reply := testwait.Receive(t, "the reply", asked); reply != "x" {
		t.Errorf("got reply %q, want x", reply)
	}
	if s := m.Stats(); s.PlainPush.Handled != 1 || s.PlainRequest.Handled != 1 {
		t.Errorf("got stats %+v, want one plain push and one plain request handled", s)
	}

	// Handlers that do not finish in time are cancelled and counted.
	b = newBlock()
	m = w.listen(t, "node2", b, plainOn)
	req, push = w.plainReq(t, "node2"), w.plainPush(t, "node2")
	go func() {
		if _, err := req.Request(within(t), []byte("x")); err == nil {
			t.Error("a cancelled request was answered")
		}
		asked <- ""
	}()
	if err := push.Send(within(t), []byte("y")); err != nil {
		t.Fatal(err)
	}
	testwait.Receive(t, "one", b.arrived)
	testwait.Receive(t, "the other", b.arrived)
	over, cancel := context.WithCancel(t.Context())
	cancel()
	if err := m.Shutdown(over); err == nil || !strings.Contains(err.Error(), "1 handler running, 1 received push not handled") {
		t.Errorf("Shutdown with a cancelled context = %v, want an error that counts the handler and the push", err)
	}
	testwait.Receive(t, "the request returns", asked)
}

// Clients that flood the plain endpoints and never read replies are limited. They block neither nodes nor
// well-behaved clients.
func TestPlainFloodBlocksNobodyElse(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		cfg := plainOn
		cfg.InFlight = 8
		var now atomic.Int32
		m := w.listen(t, "node1", on(func(_ context.Context, m unicast.Message) ([]byte, error) {
			if m.Plain {
				if n := now.Add(1); n > 2*int32(cfg.InFlight) {
					t.Errorf("%d plain messages are being handled, want at most twice InFlight", n)
				}
				defer now.Add(-1)
			}
			return m.Body, nil
		}), cfg)
		const flooders = 4
		for i := range flooders {
			// Send the same bytes as REQ and PUSH sockets.
			w.flood(t, unicast.ServicePlainRep, 0x30, append([]byte{0x80, 0, 0, 1}, make([]byte, 1+i%2*100_000)...))
			w.flood(t, unicast.ServicePlainPull, 0x50, make([]byte, 1+i%2*100_000))
		}
		testwait.For(t, "the flood is running", func() bool {
			s := m.Stats()
			return s.PlainRequest.Handled > 100 && s.PlainPush.Handled > 100 &&
				s.PlainRepListener.Pipes+s.PlainPullListener.Pipes == 2*flooders
		})
		node2 := w.listen(t, "node2", nil, unicast.Config{})
		req := w.plainReq(t, "node1")
		for range 5 {
			if reply, err := node2.Request(within(t), "node1", "", []byte("node")); err != nil || string(reply) != "node" {
				t.Fatalf("request from a node: got %q, %v; want node", reply, err)
			}
			if err := node2.Push(within(t), "node1", "", nil); err != nil {
				t.Fatal(err)
			}
			if reply, err := req.Request(within(t), []byte("polite")); err != nil || string(reply) != "polite" {
				t.Fatalf("request from a well-behaved client: got %q, %v; want polite", reply, err)
			}
		}
		testwait.For(t, "the pushes of the node are handled", func() bool { return m.Stats().Push.Handled == 5 })
	})
}

// flood connects to a service of node1 with the greeting of an SP role. It then sends message repeatedly, without
// reading, until the connection closes.
func (w *world) flood(t *testing.T, service string, role byte, message []byte) {
	t.Helper()
	conn, err := dialTCP(t, strings.TrimPrefix(w.url("node1", service), "tcp://"))
	if err != nil {
		t.Fatal(err)
	}
	frame := binary.BigEndian.AppendUint64([]byte{0, 'S', 'P', 0, 0, role, 0, 0}, uint64(len(message)))
	frame = append(frame, message...)
	var wg sync.WaitGroup
	wg.Go(func() {
		for from := 0; ; from = 8 {
			if _, err := conn.Write(frame[from:]); err != nil {
				return
			}
			time.Sleep(50 * time.Microsecond) // lets simulated time advance
		}
	})
	t.Cleanup(func() {
		conn.Close()
		wg.Wait()
	})
}
