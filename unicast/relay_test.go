package unicast_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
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
			secured, signed := newSecured(t), strings.HasSuffix(name, "signed")
			w, node := secured.world, secured.world.node
			if signed {
				node = func(name string) *directory { return secured.node(t, name) }
			}
			came := make(chan unicast.Message, 100)
			there := listen(t, node("node2"), noted(came), unicast.Config{})
			third := listen(t, node("node3"), deaf, unicast.Config{})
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
				if got.From != "node1" || got.Via != "node3" || got.Topic != "orders" || got.Kind != codec.KindRequest || got.Remote == nil || got.Proven != signed {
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
			if s := third.Stats().Relay; s.PassedOn == 0 || s.Sent+s.Arrived+s.Refused != 0 {
				t.Errorf("in between: %+v", s)
			}
			if s := there.Stats(); s.Relay.Arrived != 7 || s.Send.Received != 3 || s.Ping.Received == 0 {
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

// TestRelayCannotDowngrade: a member that poses as the first release is sent no message to pass on.
func TestRelayCannotDowngrade(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", echo, unicast.Config{})
		third := w.listen(t, "node3", echo, unicast.Level1(unicast.Config{}))
		m := listen(t, &detour{directory: w.node("node1"), way: refusing}, nil, unicast.Config{})
		wantFailure(t, m.Send(t.Context(), "node2", "", []byte("secret")), unicast.NotDelivered, context.DeadlineExceeded)
		if s := third.Stats(); s.Ping.Received == 0 || s.Send.Received+s.Request.Received > 0 {
			t.Errorf("want a hello, and no message: %+v", s)
		}
	})
}
