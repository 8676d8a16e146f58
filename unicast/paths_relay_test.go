package unicast_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// inCluster runs test on real nodes in simulated time, once without identities and once with them.
func inCluster(t *testing.T, test func(*testing.T, *parleytest.Cluster)) {
	t.Run("plain", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, parleytest.New(t)) })
	})
	t.Run("secured", func(t *testing.T) { inSecuredCluster(t, test) })
}

func inSecuredCluster(t *testing.T, test func(*testing.T, *parleytest.Cluster)) {
	synctest.Test(t, func(t *testing.T) { test(t, parleytest.NewSecured(t)) })
}

func member(c *parleytest.Cluster, name string, h unicast.Handler) *unicast.Messenger {
	return c.Start(parley.Config{Name: name, Handler: h}).Mail
}

// triangle starts node1, node2 with handler h, and node3.
func triangle(c *parleytest.Cluster, h unicast.Handler) (here, there, third *unicast.Messenger) {
	return member(c, "node1", echo), member(c, "node2", h), member(c, "node3", noListener)
}

// startBystander starts a node that relays nothing, and whose probes keep the others listed as alive.
func startBystander(c *parleytest.Cluster) *unicast.Messenger {
	return c.Start(parley.Config{Name: "off", Handler: echo, Mail: unicast.Config{Relay: unicast.RelayOff}}).Mail
}

// relayTo sends a message to node, and returns the name of the relay that it took, if any.
func relayTo(t *testing.T, m *unicast.Messenger, node string) (via string) {
	t.Helper()
	if err := m.Send(t.Context(), node, "", nil, unicast.ReportVia(&via)); err != nil {
		t.Fatal(err)
	}
	return via
}

// While the direct link is down, messages go through a third node. They go directly again once it is repaired.
func TestRelay(t *testing.T) {
	inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		came := make(chan unicast.Message, 100)
		m, there, third := triangle(c, noted(came))
		signed := c.Node("node1").Cluster.Identity() != nil
		c.CutLink("node1", "node2")
		via := "?"
		if err := m.Send(within(t), "node2", "", nil, unicast.ReportVia(&via)); err != nil || via != "node3" {
			t.Errorf("Send: got %v via %q, want nil via node3", err, via)
		}
		testwait.Receive(t, "it arrives", came)
		via = "?"
		if _, err := m.Ping(within(t), "node2", unicast.ReportVia(&via)); err != nil || via != "node3" {
			t.Errorf("Ping: got %v via %q, want nil via node3", err, via)
		}
		big := bytes.Repeat([]byte("x"), 1<<20)
		for _, body := range [][]byte{nil, []byte("hello"), big} {
			via = "?"
			reply, err := m.Request(within(t), "node2", "orders", body, unicast.ReportVia(&via))
			if err != nil || !bytes.Equal(reply, body) || via != "node3" {
				t.Errorf("request of %d bytes: got %d bytes, %v via %q; want an echo via node3", len(body), len(reply), err, via)
			}
			got := testwait.Receive(t, "it arrives", came)
			if got.From != "node1" || got.Via != "node3" || got.Topic != "orders" || got.Kind != codec.KindRequest || got.Remote == nil || got.Proven != signed {
				t.Errorf("got message %+v, want a request on orders from node1 via node3", got)
			}
		}
		if err := m.Send(within(t), "node2", "", nil, unicast.Accepted, unicast.Key("k"), unicast.TTL(time.Hour)); err != nil {
			t.Error(err)
		}
		if got := testwait.Receive(t, "it arrives", came); got.Expires.IsZero() || got.Via != "node3" || got.Topic != "" {
			t.Errorf("got message %+v, want one via node3 with an expiry", got)
		}
		e := wantFailure(t, m.Send(within(t), "node2", "fail", nil), unicast.HandlerFailed)
		if remote, ok := errors.AsType[*unicast.RemoteError](e); !ok || remote.Text != "out of paper" || !strings.Contains(e.Error(), "via node3") {
			t.Errorf("got %v, want the handler's RemoteError and a mention of node3", e)
		}
		if s := m.Stats().Relay; s.Sent != 7 || s.Arrived+s.PassedOn+s.Refused != 0 {
			t.Errorf("sender: got %+v, want only Sent 7", s)
		}
		if s := third.Stats().Relay; s.PassedOn == 0 || s.Sent+s.Arrived+s.Refused != 0 {
			t.Errorf("relay: got %+v, want only PassedOn", s)
		}
		if s := there.Stats(); s.Relay.Arrived != 7 || s.Send.Received != 3 || s.Ping.Received == 0 {
			t.Errorf("receiver: got %+v, want 7 relayed arrivals, including 3 sends and a ping", s)
		}

		c.Heal()
		time.Sleep(5 * time.Second)
		if via := relayTo(t, m, "node2"); via != "" {
			t.Errorf("still relayed via %s after the repair", via)
		}
	})
}

// When the link to the peer breaks during a call, the call continues through another node and is handled once.
func TestCallInProgressFailsOverToRelay(t *testing.T) {
	inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		h := newBlock()
		m, _, _ := triangle(c, h)
		result := make(chan error, 1)
		via := "?"
		go func() { result <- m.Send(t.Context(), "node2", "", nil, unicast.ReportVia(&via)) }()
		testwait.Receive(t, "it arrives", h.arrived)
		c.CutLink("node1", "node2")
		close(h.release)
		if err := testwait.Receive(t, "the reply", result); err != nil || via != "node3" {
			t.Errorf("got %v via %q, want nil via node3", err, via)
		}
		if n := len(h.arrived); n != 0 {
			t.Errorf("the message was handled %d more times, want 0", n)
		}
	})
}

// The relay dies while the message is being handled.
func TestRelayIsLost(t *testing.T) {
	for name, replaced := range map[string]bool{"another takes over": true, "it was the only one": false} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
				h := newBlock()
				m, _, _ := triangle(c, h)
				c.CutLink("node1", "node2")
				result := make(chan error, 1)
				go func() { result <- m.Send(t.Context(), "node2", "", nil) }()
				testwait.Receive(t, "it arrives", h.arrived)
				if replaced {
					member(c, "node4", noListener)
				}
				c.Kill("node3")
				close(h.release)
				err := testwait.Receive(t, "the call returns", result)
				if !replaced {
					wantFailure(t, err, unicast.Unknown)
				} else if err != nil || len(h.arrived) != 0 {
					t.Errorf("got %v with %d repeated handler calls, want nil and 0", err, len(h.arrived))
				}
			})
		})
	}
}

// One relay cannot reach the node either, and must not use a second relay. The other has relaying turned off.
func TestCallFailsWhenNoRelayReachesNode(t *testing.T) {
	inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		m, there, blind := triangle(c, echo)
		off := startBystander(c)
		c.CutLink("node1", "node2")
		c.CutLink("node3", "node2")
		_, err := m.Ping(within(t), "node2")
		if e := wantFailure(t, err, unicast.NotDelivered); !strings.Contains(e.Error(), "via ") {
			t.Errorf("the error mentions no relay: %v", e)
		}
		wantFailure(t, m.Send(t.Context(), "node2", "", nil), unicast.NotDelivered, context.DeadlineExceeded)
		for _, third := range []*unicast.Messenger{blind, off} {
			if s := third.Stats().Relay; s.Refused == 0 || s.Sent+s.PassedOn > 0 {
				t.Errorf("relay: got %+v, want only refusals", s)
			}
		}
		if s := there.Stats(); s.Send.Received > 0 {
			t.Errorf("receiver: got %+v, want nothing received", s.Send)
		}
	})
}

func TestFailurePassesARelay(t *testing.T) {
	inSecuredCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		want := &unicast.Failure{Code: "not_found", Text: "no order 7"}
		m, _, _ := triangle(c, on(func(context.Context, unicast.Message) ([]byte, error) { return nil, want }))
		c.CutLink("node1", "node2")
		wantFailure(t, m.Send(t.Context(), "node2", "", nil), unicast.HandlerFailed, want)
	})
}

func TestRelayOffUsesNoRelayButAcceptsRelayedMessages(t *testing.T) {
	inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		m, _, _ := triangle(c, echo)
		off := startBystander(c)
		c.CutLink("off", "node1")
		begun := time.Now()
		wantFailure(t, off.Push(t.Context(), "node1", "", nil), unicast.NotDelivered)
		if took := time.Since(begun); took > 2*time.Second {
			t.Errorf("the push failed after %v, want within 2s", took)
		}
		if relayTo(t, m, "off") == "" {
			t.Error("the message went directly, want a relay")
		}
	})
}

// A tap is a network that records the bytes that its node writes to dialed connections.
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

// Every kind of message passes a relay with its headers. With certificates the relay sees only ciphertext.
func TestSplicedRelay(t *testing.T) {
	inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		came, ended := make(chan unicast.Message, 5), make(chan error, 1)
		mux := everyKind(came)
		abandoned, abandon := context.WithCancel(within(t))
		mux.Func("slow", func(ctx context.Context, _ unicast.Message) ([]byte, error) {
			abandon()
			<-ctx.Done()
			ended <- ctx.Err()
			return nil, nil
		})
		m := member(c, "node1", noListener)
		member(c, "node2", mux)
		wire := new(tap)
		relay := memberOn(t, c, "node3", func(network underlay.Network) underlay.Network {
			wire.Network = network
			return wire
		})
		proven := c.Node("node1").Cluster.Identity() != nil
		c.CutLink("node1", "node2")

		ctx, h := traced(t)
		body := bytes.Repeat([]byte("a secret "), 10_000)
		if err := sendEveryKind(ctx, m, "node2", body); err != nil {
			t.Fatal(err)
		}
		for range 5 {
			got := testwait.Receive(t, "a message", came)
			if got.Headers != h || !bytes.Equal(got.Body, body) || got.Topic != "stream" && (got.Via != "node3" || got.Proven != proven) {
				t.Errorf("%s: got via %q, proven %v, headers %v; want node3, %v and %v with the body intact", got.Topic, got.Via, got.Proven, got.Headers, proven, h)
			}
		}
		wantFailure(t, m.Send(abandoned, "node2", "slow", nil), unicast.Unknown, context.Canceled)
		if err := testwait.Receive(t, "the handler returns", ended); err != context.Canceled {
			t.Errorf("the handler's context failed with %v, want context.Canceled", err)
		}
		c.Stop("node3")
		if s := relay.Stats().Relay; s.PassedOn < 4 { // calls, large calls, frames, pushes
			t.Errorf("got relay stats %+v, want PassedOn at least 4", s)
		}
		if readable := bytes.Contains(wire.seen, []byte("a secret")); readable == proven || len(wire.seen) < 5*len(body) {
			t.Errorf("the relay forwarded %d bytes, readable %v; want all five bodies, readable only without certificates", len(wire.seen), readable)
		}
	})
}

// memberOn starts a node that dials through the network that wrap returns.
func memberOn(t *testing.T, c *parleytest.Cluster, name string, wrap func(underlay.Network) underlay.Network) *unicast.Messenger {
	cfg := c.Config(parley.Config{Name: name, Handler: noListener})
	friend.Of(&cfg.Cluster).Network = wrap(unicast.NetworkOf(cfg.Mail))
	node, err := parley.Start(cfg)
	if err == nil {
		err = node.Join(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	c.Converge()
	return node.Mail
}

// A blackHole is a network on which connections to one address succeed, but discard all writes.
type blackHole struct {
	underlay.Network
	address string
	on      atomic.Bool
}

type blackHoleConn struct{ net.Conn }

func (blackHoleConn) Write(b []byte) (int, error) { return len(b), nil }

func (n *blackHole) DialContext(ctx context.Context, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, address)
	if err == nil && address == n.address && n.on.Load() {
		return blackHoleConn{conn}, nil
	}
	return conn, err
}

func TestStalledHandshakeLeadsToARelay(t *testing.T) {
	inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		member(c, "node2", echo)
		member(c, "node3", noListener)
		hole := &blackHole{address: c.Node("node2").Addr()}
		m := memberOn(t, c, "node1", func(network underlay.Network) underlay.Network {
			hole.Network = network
			return hole
		})
		hole.on.Store(true)
		if _, err := m.Ping(t.Context(), "node2"); err != nil { // Ping does not retry, so its first dial must fall back to the relay
			t.Fatal(err)
		}
		for range 20 {
			time.Sleep(time.Second)
			relayTo(t, m, "node2")
		}
		if s := m.Stats(); s.DialFailures != 1 {
			t.Errorf("got %d failed dials, want 1", s.DialFailures)
		}
		hole.on.Store(false)
		for begun := time.Now(); relayTo(t, m, "node2") != ""; time.Sleep(time.Second) {
			if time.Since(begun) > time.Minute {
				t.Fatal("still relayed a minute after the repair")
			}
		}
	})
}

func TestPushesLeaveTheRelayInOrder(t *testing.T) {
	inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		const n = 800
		came := make(chan unicast.Message, n)
		m, _, _ := triangle(c, noted(came))
		c.SetLink("node3", "node2", parleytest.Link{RoundTrip: 200 * time.Millisecond}) // direct pushes could overtake
		c.CutLink("node1", "node2")
		for i := range n {
			push(t, m, "", fmt.Sprint(i))
			time.Sleep(10 * time.Millisecond)
			if i == 100 {
				c.Heal()
			}
		}
		for i := range n {
			got := testwait.Receive(t, "a push", came)
			if string(got.Body) != fmt.Sprint(i) || i < 100 && got.Via != "node3" || i == n-1 && got.Via != "" {
				t.Fatalf("push %d: got body %s via %q, want them in order, first via node3 and finally direct", i, got.Body, got.Via)
			}
		}
	})
}

// Calls go directly, so their liveness checks cannot detect that the relay of the pushes has failed.
func TestPushesLeaveASilentRelay(t *testing.T) {
	inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		came := make(chan unicast.Message, 2)
		member(c, "node2", noted(came))
		member(c, "node3", noListener)
		hole := &blackHole{address: c.Node("node2").Addr()}
		m := memberOn(t, c, "node1", func(network underlay.Network) underlay.Network {
			hole.Network = network
			return hole
		})
		relayTo(t, m, "node2")
		<-came
		hole.on.Store(true)
		push(t, m, "", "")
		testwait.Receive(t, "the first push", came)
		member(c, "node4", noListener)
		c.CutLink("node3", "node2")
		time.Sleep(6 * time.Second)
		push(t, m, "", "")
		if got := testwait.Receive(t, "the second push", came); got.Via != "node4" {
			t.Errorf("got via %q, want node4", got.Via)
		}
	})
}

func TestRoundTripExcludesWaitForDirectDial(t *testing.T) {
	inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		m, _, _ := triangle(c, echo)
		c.CutLink("node1", "node2")
		relayTo(t, m, "node2")
		if trip := friend.Of(m).RoundTrip("node2"); trip == 0 || trip > 20*time.Millisecond {
			t.Errorf("got round trip %v, want up to 20ms", trip)
		}
	})
}
