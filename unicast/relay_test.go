package unicast_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// detour is a directory of a node that has another way to node2 than the others.
type detour struct {
	*directory
	mu  sync.Mutex
	way string // host:port, for requests
}

func (d *detour) Lookup(node, service string) (codec.Endpoint, error) {
	ep, err := d.directory.Lookup(node, service)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil && node == "node2" && service == unicast.ServiceRep && d.way != "" {
		scheme, _, _ := strings.Cut(ep.URL, "://")
		ep.URL = scheme + "://" + d.way
	}
	return ep, err
}

// refusing is an address at which connections are refused. Nobody is given its port, as
// may be one that was closed just now.
const refusing = "127.0.0.1:1"

// noted is a Handler that notes what came, and answers with the body.
func noted(came chan unicast.Message) unicast.Handler {
	return on(func(_ context.Context, m unicast.Message) ([]byte, error) {
		came <- m
		if m.Topic == "fail" {
			return nil, errors.New("out of paper")
		}
		return m.Body, nil
	})
}

// TestRelay: what cannot go directly goes through a third node, with all that belongs
// to it, and directly again as soon as that can be.
func TestRelay(t *testing.T) {
	for _, name := range []string{"refused", "mute", "refused, signed", "mute, signed"} {
		runSimulated(t, name, func(t *testing.T) {
			secured, pings := newSecured(t), uint64(0)
			w, node := secured.world, secured.world.node
			if strings.HasSuffix(name, "signed") {
				node = func(name string) *directory { return secured.node(t, name) }
				pings = 1 // before the relay gets anything to read
			}
			came := make(chan unicast.Message, 100)
			there := listen(t, node("node2"), noted(came), unicast.Config{})
			third := listen(t, node("node3"), deaf, unicast.Level1(unicast.Config{}))
			way := newProxy(t, tcp(w.url("node2", unicast.ServiceRep)))
			way.pause()
			dir := &detour{directory: node("node1"), way: way.addr}
			if strings.HasPrefix(name, "refused") {
				dir.way = refusing
			}
			m := listen(t, dir, echo, unicast.Config{})
			via := "?"
			if err := m.Send(within(t), "node2", "", nil, unicast.ReportVia(&via)); err != nil || via != "node3" {
				t.Errorf("send: %v, via %q", err, via)
			}
			testwait.Receive(t, "it arrives", came)
			via = "?"
			if _, err := m.Ping(within(t), "node2", unicast.ReportVia(&via)); err != nil || via != "node3" {
				t.Errorf("ping: %v, via %q", err, via)
			}
			big := bytes.Repeat([]byte("x"), 1<<20)
			for _, body := range [][]byte{nil, []byte("hello"), big} {
				via = "?"
				reply, err := m.Request(within(t), "node2", "orders", body, unicast.ReportVia(&via))
				if err != nil || !bytes.Equal(reply, body) || via != "node3" {
					t.Errorf("%d bytes: %d bytes, %v, via %q", len(body), len(reply), err, via)
				}
				got := testwait.Receive(t, "it arrives", came)
				if got.From != "node1" || got.Via != "node3" || got.Topic != "orders" || got.Kind != codec.KindRequest || got.Remote == nil || got.Proven != (pings > 0) {
					t.Errorf("%+v", got)
				}
			}
			if err := m.Send(within(t), "node2", "", nil, unicast.Accepted, unicast.Key("k"), unicast.TTL(time.Hour)); err != nil {
				t.Error(err)
			}
			if got := testwait.Receive(t, "it arrives", came); got.Expires.IsZero() || got.Via != "node3" || got.Topic != "" {
				t.Errorf("%+v", got)
			}
			e := wantFailure(t, m.Send(within(t), "node2", "fail", nil), unicast.Handled)
			if remote, ok := errors.AsType[*unicast.RemoteError](e); !ok || remote.Text != "out of paper" || !strings.Contains(e.Error(), "via node3") {
				t.Errorf("error is %v", e)
			}
			if s := m.Stats().Relay; s.Sent != 7 || s.Arrived+s.PassedOn+s.Refused != 0 {
				t.Errorf("here: %+v", s)
			}
			if s := third.Stats().Relay; s.PassedOn != 7+pings || s.Sent+s.Arrived+s.Refused != 0 {
				t.Errorf("in between: %+v", s)
			}
			if s := there.Stats(); s.Relay.Arrived != 7+pings || s.Send.Received != 3 || s.Ping.Received == 0 {
				t.Errorf("there: %+v", s)
			}

			if strings.HasPrefix(name, "refused") {
				dir.mu.Lock()
				dir.way = way.addr
				dir.mu.Unlock()
			}
			way.resume()
			testwait.For(t, "it goes directly", func() bool {
				via = "?"
				if err := m.Send(within(t), "node2", "", nil, unicast.ReportVia(&via)); err != nil {
					t.Fatal(err)
				}
				return via == ""
			})
		})
	}
}

// deaf handles nothing.
var deaf = on(func(context.Context, unicast.Message) ([]byte, error) { return nil, unicast.ErrNoListener })

// TestRelayOfWhatWasUnderWay: a call whose peer is cut off goes on through another
// node, and is handled once.
func TestRelayOfWhatWasUnderWay(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		w.listen(t, "node2", h, unicast.Config{})
		w.listen(t, "node3", echo, unicast.Config{})
		way := newProxy(t, tcp(w.url("node2", unicast.ServiceRep)))
		m := listen(t, &detour{directory: w.node("node1"), way: way.addr}, nil, unicast.Config{Heartbeat: beat})
		result := make(chan error, 1)
		via := "?"
		go func() {
			_, err := m.Request(within(t), "node2", "", nil, unicast.ReportVia(&via))
			result <- err
		}()
		testwait.Receive(t, "it arrives", h.arrived)
		way.pause()
		testwait.For(t, "the peer does not answer", func() bool { return m.Stats().Unresponsive == 1 })
		close(h.let)
		if err := testwait.Receive(t, "the reply", result); err != nil || via != "node3" {
			t.Errorf("%v, via %q", err, via)
		}
		if n := len(h.arrived); n != 0 {
			t.Errorf("it was handled %d times more", n)
		}
	})
}

// TestRelayIsLost: what becomes of a message whose relay goes while it is handled.
func TestRelayIsLost(t *testing.T) {
	for _, found := range []bool{true, false} {
		runSimulated(t, fmt.Sprintf("another way: %v", found), func(t *testing.T) {
			w := newWorld()
			h := newBlock()
			w.listen(t, "node2", h, unicast.Config{})
			third := w.listen(t, "node3", echo, unicast.Config{})
			m := listen(t, &detour{directory: w.node("node1"), way: refusing}, nil, unicast.Config{})
			ctx, cancel := context.WithCancel(within(t))
			defer cancel()
			result := make(chan error, 1)
			go func() { result <- m.Send(ctx, "node2", "", nil) }()
			testwait.Receive(t, "it arrives", h.arrived)
			third.Close()
			if !found {
				testwait.For(t, "it is tried again", func() bool { return m.Stats().Send.Retried > 0 })
				cancel()
				wantFailure(t, testwait.Receive(t, "the call ends", result), unicast.Unknown, context.Canceled)
				return
			}
			w.listen(t, "node4", echo, unicast.Config{})
			close(h.let)
			if err := testwait.Receive(t, "the call ends", result); err != nil {
				t.Error(err)
			}
			if n := len(h.arrived); n != 0 {
				t.Errorf("it was handled %d times more", n)
			}
		})
	}
}

// TestNoRelayHelps: neither those that cannot reach the node either nor those that do
// not take part; and a relay asks nobody else.
func TestNoRelayHelps(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", echo, unicast.Config{})
		var others []*unicast.Messenger
		for i := range 3 {
			dir := &detour{directory: w.node(fmt.Sprint("blind", i)), way: refusing}
			others = append(others, listen(t, dir, echo, unicast.Config{}))
		}
		w.listen(t, "off", echo, unicast.Config{Relay: unicast.RelayOff})
		m := listen(t, &detour{directory: w.node("node1"), way: refusing}, nil, unicast.Config{})
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		wantFailure(t, m.Send(ctx, "node2", "", nil), unicast.NotDelivered, context.DeadlineExceeded)
		_, err := m.Ping(within(t), "node2") // tells at once
		wantFailure(t, err, unicast.NotDelivered)
		refused := uint64(0)
		for _, other := range others {
			s := other.Stats()
			if refused += s.Relay.Refused; s.Relay.Sent+s.Relay.PassedOn > 0 {
				t.Errorf("in between: %+v", s.Relay)
			}
		}
		if s := m.Stats().Relay; refused == 0 || s != (unicast.RelayStats{}) {
			t.Errorf("%d refused; here: %+v", refused, s)
		}

		// Who does not take part does not ask either, and takes what comes.
		off := listen(t, &detour{directory: w.node("node5"), way: refusing}, nil, unicast.Config{Relay: unicast.RelayOff})
		ctx, cancel = context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		wantFailure(t, off.Send(ctx, "node2", "", nil), unicast.NotDelivered, context.DeadlineExceeded)
		if off.Stats().Relay != (unicast.RelayStats{}) {
			t.Errorf("off: %+v", off.Stats().Relay)
		}
	})
}

// TestRelayIsBounded: a relay carries so much at once, for one sender half of that and for
// others a quarter each, and says that it is busy; those who ask get through in the end.
func TestRelayIsBounded(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		w.listen(t, "node2", h, unicast.Config{})
		third := w.listen(t, "node3", echo, unicast.Level1(unicast.Config{}))
		results := make(chan error, 100)
		sent := 0
		for i, places := range []int{32, 16, 16, 0} {
			name := fmt.Sprint("sender", i)
			m := listen(t, &detour{directory: w.node(name), way: refusing}, nil, unicast.Config{})
			send := func() {
				sent++
				go func() { results <- m.Send(within(t), "node2", "", nil) }()
			}
			for range places {
				send()
			}
			for range places {
				testwait.Receive(t, "a message arrives", h.arrived)
			}
			testwait.For(t, fmt.Sprintf("%s has %d places and no more", name, places), func() bool {
				_, err := m.Ping(within(t), "node2") // tells at once, and perhaps before it knows of a relay
				return wantFailure(t, err, unicast.NotDelivered) != nil && strings.Contains(err.Error(), "via node3: busy")
			})
			send()
		}
		testwait.For(t, "those beyond are refused", func() bool { return third.Stats().Relay.Refused >= 8 })
		if len(h.arrived) > 0 {
			t.Error("more came than the relay has places for")
		}
		close(h.let)
		for range sent {
			if err := testwait.Receive(t, "a call ends", results); err != nil {
				t.Error(err)
			}
		}
	})
}

// TestForgedRelay: frames that no sender of ours makes.
func TestForgedRelay(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		var handled atomic.Int32
		count := on(func(context.Context, unicast.Message) ([]byte, error) {
			handled.Add(1)
			return nil, nil
		})
		there := w.listen(t, "node2", count, unicast.Config{})
		third := w.listen(t, "node3", count, unicast.Config{})
		m := w.listen(t, "node1", count, unicast.Config{})
		frame := func(hop codec.RelayHop, edit func(*codec.Envelope)) []byte {
			env := codec.Envelope{Kind: codec.KindSend, ID: codec.NewID(3, 1), From: "node1", To: "node2", Topic: "x", Timeout: time.Second}
			if edit != nil {
				edit(&env)
			}
			b, err := env.Append([]byte{byte(hop)})
			if err != nil {
				t.Fatal(err)
			}
			return b
		}
		for name, body := range map[string][]byte{
			"nothing":           nil,
			"no hop":            []byte("hello"),
			"unknown hop":       frame(5, nil),
			"signed":            frame(codec.HopSignedToRelay, nil),
			"no envelope":       {byte(codec.HopToRelay), 1, 2, 3},
			"cut off":           frame(codec.HopToRelay, nil)[:30],
			"another's name":    frame(codec.HopToRelay, func(e *codec.Envelope) { e.From = "node4" }),
			"relayed again":     frame(codec.HopToRelay, func(e *codec.Envelope) { e.Topic = "$relay" }),
			"a push":            frame(codec.HopToRelay, func(e *codec.Envelope) { e.Kind = codec.KindPush }),
			"for the relay":     frame(codec.HopToRelay, func(e *codec.Envelope) { e.To = "node3" }),
			"for nobody":        frame(codec.HopToRelay, func(e *codec.Envelope) { e.To = "nobody" }),
			"another start":     frame(codec.HopToRelay, func(e *codec.Envelope) { e.ToInstance = 99 }),
			"for someone else":  frame(codec.HopToReceiver, nil),
			"last hop, again":   frame(codec.HopToReceiver, func(e *codec.Envelope) { e.To, e.Topic = "node3", "$relay" }),
			"last hop, a push":  frame(codec.HopToReceiver, func(e *codec.Envelope) { e.To, e.Kind = "node3", codec.KindPush }),
			"too large a claim": frame(codec.HopToRelay, func(e *codec.Envelope) { e.Body = make([]byte, 1<<20) })[:1000],
		} {
			if err := m.SendReserved(within(t), "node3", "$relay", body); err != nil {
				t.Errorf("%s: %v", name, err) // the answer says what became of it
			}
			if n := handled.Load(); n != 0 {
				t.Fatalf("%s: it was handled", name)
			}
		}
		if s := third.Stats(); s.Relay.PassedOn != 0 || s.Relay.Refused != 15 || s.Relay.Arrived != 1 {
			t.Errorf("in between: %+v", s.Relay)
		}
		if s := there.Stats(); s.Relay.Arrived != 0 || s.Send.Received != 0 {
			t.Errorf("there: %+v", s)
		}
		// And one that is right.
		if err := m.SendReserved(within(t), "node3", "$relay", frame(codec.HopToRelay, nil)); err != nil || handled.Load() != 1 {
			t.Errorf("%v, handled %d times", err, handled.Load())
		}
	})
}

// TestWayOpensWhileARelayIsSilent: a message that a relay has passed on over a connection
// that turned silent goes directly as soon as that can be, and is handled once.
func TestWayOpensWhileARelayIsSilent(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		came := make(chan unicast.Message, 100)
		there := w.listen(t, "node2", noted(came), unicast.Config{})
		ways := make(map[string]*proxy)
		mail := make(map[string]*unicast.Messenger)
		for _, name := range []string{"node1", "node3"} {
			way := newProxy(t, tcp(w.url("node2", unicast.ServiceRep)))
			ways[name] = way
			// Nobody gives up a silent connection by himself.
			mail[name] = listen(t, &detour{directory: w.node(name), way: way.addr}, deaf, unicast.Level1(unicast.Config{Heartbeat: time.Hour}))
		}
		ways["node1"].pause()
		via := "?"
		if err := mail["node1"].Send(within(t), "node2", "", nil, unicast.ReportVia(&via)); err != nil || via != "node3" {
			t.Fatalf("%v, via %q", err, via)
		}
		testwait.Receive(t, "it arrives", came)
		ways["node3"].pause()
		sent := make(chan error)
		go func() { sent <- mail["node1"].Send(within(t), "node2", "", []byte("again"), unicast.ReportVia(&via)) }()
		testwait.For(t, "the relay has it", func() bool { return mail["node3"].Stats().Request.Received == 2 })
		ways["node1"].resume()
		if err := testwait.Receive(t, "it goes directly", sent); err != nil || via != "" {
			t.Errorf("%v, via %q", err, via)
		}
		testwait.Receive(t, "it arrives", came)
		ways["node3"].resume()
		testwait.For(t, "what the relay had comes, too", func() bool { return there.Stats().Relay.Arrived == 2 })
		if len(came) != 0 {
			t.Error("it was handled twice")
		}
	})
}
