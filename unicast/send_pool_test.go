package unicast_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

func TestCallersShareOneConnection(t *testing.T) {
	w := newWorld()
	there := w.listen(t, "node2", echo, unicast.Config{})
	m := w.listen(t, "node1", nil, unicast.Config{})
	var wg sync.WaitGroup
	for range 50 {
		wg.Go(func() {
			if err := errors.Join(m.Send(within(t), "node2", "", nil), m.Push(within(t), "node2", "", nil)); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if s := m.Stats(); s.Dials != 2 || s.Connections != 2 {
		t.Errorf("%d dials, %d connections; want one for requests and one for pushes", s.Dials, s.Connections)
	}
	testwait.For(t, "the pushes arrive", func() bool { return there.Stats().Push.Handled == 50 })
	if s := there.Stats(); s.RepListener.Accepted != 1 || s.PullListener.Accepted != 1 {
		t.Errorf("accepted %d request and %d push connections, want 1 each", s.RepListener.Accepted, s.PullListener.Accepted)
	}
}

// A shared dial continues while any caller waits for it, and stops when the last one gives up.
func TestDialIsShared(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		l, err := listenTCP(t)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		w.node("mute")
		w.change("mute", func(p *nodeState) { p.services[unicast.ServiceRep] = "tcp://" + l.Addr().String() })
		m := w.listen(t, "node1", nil, unicast.Config{})

		first, giveUp1 := context.WithCancel(t.Context())
		second, giveUp2 := context.WithCancel(t.Context())
		defer giveUp1()
		defer giveUp2()
		results := make(chan error, 2)
		go func() { results <- m.Send(first, "mute", "", nil) }()
		conn, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		go func() { results <- m.Send(second, "mute", "", nil) }()
		testwait.For(t, "both wait", func() bool { return m.Stats().InFlight == 2 })
		giveUp1()
		wantFailure(t, testwait.Receive(t, "the first gives up", results), unicast.NotDelivered, context.Canceled)
		if s := m.Stats(); s.Dials != 1 || s.DialFailures != 0 {
			t.Errorf("got stats %+v, want one dial that is still in progress", s)
		}
		giveUp2()
		wantFailure(t, testwait.Receive(t, "the second gives up", results), unicast.NotDelivered, context.Canceled)
		conn.SetReadDeadline(time.Now().Add(4 * time.Second)) // the handshake itself may take 5 s
		for buf := make([]byte, 100); ; {
			if _, err := conn.Read(buf); errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatal("the connection is still open")
			} else if err != nil {
				break
			}
		}
		testwait.For(t, "the abandoned dial fails", func() bool { return m.Stats().DialFailures == 1 })
	})
}

func TestNodeThatComesBackIsFound(t *testing.T) {
	for _, same := range []string{"same port", "another port"} {
		runSimulated(t, same, func(t *testing.T) {
			w := newWorld()
			m := w.listen(t, "node1", nil, unicast.Config{})
			ports := unicast.Config{}
			for round := range 3 {
				there := w.listen(t, "node2", on(func(context.Context, unicast.Message) ([]byte, error) {
					return fmt.Append(nil, round), nil
				}), ports)
				reply, err := m.Request(within(t), "node2", "", nil)
				if err != nil || string(reply) != fmt.Sprint(round) {
					t.Fatalf("round %d: got %q, %v; want the round's number", round, reply, err)
				}
				if err := m.Push(within(t), "node2", "", nil); err != nil {
					t.Fatal(err)
				}
				testwait.For(t, "push arrives", func() bool { return there.Stats().Push.Handled == 1 })
				if same == "same port" {
					ports = unicast.Config{RepPort: portOf(w.url("node2", unicast.ServiceRep)), PullPort: portOf(w.url("node2", unicast.ServicePull))}
				}
				there.Close()
			}
			testwait.For(t, "old connections are closed", func() bool { return m.Stats().Connections == 0 })
		})
	}
}

func portOf(url string) (port int) {
	fmt.Sscanf(url[strings.LastIndex(url, ":")+1:], "%d", &port)
	return port
}

// The test checks what happens to a call in flight when its node moves, leaves or dies.
func TestNodeMoves(t *testing.T) {
	for _, row := range []struct {
		name string
		edit func(w *world, p *nodeState)
		ends bool  // whether calls in flight fail immediately
		next error // the error of the next call
	}{
		{"dies", func(_ *world, p *nodeState) { p.err = errFailed }, true, errFailed},
		{"leaves", func(_ *world, p *nodeState) { p.err = errLeft }, false, errLeft},
		{"withdraws", func(_ *world, p *nodeState) { clear(p.services) }, false, errNoService},
		{"is started anew", func(w *world, p *nodeState) {
			p.services, p.instance = w.nodes["other"].services, w.nodes["other"].instance
		}, true, nil},
		{"changes its address", func(w *world, p *nodeState) { p.services = w.nodes["other"].services }, false, nil},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			w := newWorld()
			h := newBlock()
			dir := w.node("node2")
			listen(t, dir, h, unicast.Config{})
			// This is where node2 may move to.
			other := &directory{w: w, name: "other", instance: dir.instance}
			w.node("other")
			m := w.listen(t, "node1", nil, unicast.Config{RestartWait: -1})
			if strings.Contains(row.name, "anew") {
				other.instance = w.nodes["other"].instance
			}
			listen(t, renamed{other}, echo, unicast.Config{})

			result := make(chan error, 1)
			go func() { result <- m.Send(within(t), "node2", "", nil) }()
			testwait.Receive(t, "request arrives", h.arrived)
			w.change("node2", func(p *nodeState) { row.edit(w, p) })
			if row.ends {
				wantFailure(t, testwait.Receive(t, "the call ends", result), unicast.Unknown)
			}
			err := m.Send(within(t), "node2", "", nil)
			if row.next != nil {
				wantFailure(t, err, unicast.NotDelivered, row.next)
			} else if err != nil {
				t.Errorf("the next call: %v", err)
			}
			if !row.ends {
				close(h.release)
				if err := testwait.Receive(t, "the call is answered", result); err != nil {
					t.Errorf("the call in flight: %v", err)
				}
			}
			testwait.For(t, "the connection is closed", func() bool {
				s := m.Stats()
				return s.Connections == int(s.Dials)-1 || s.Connections == 0
			})
		})
	}
}

// A renamed is a directory that listens as node2 and advertises under another name.
type renamed struct{ *directory }

func (renamed) Name() string { return "node2" }

func TestIdleConnectionsAreClosed(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		w.listen(t, "node2", h, unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{IdleTimeout: 20 * time.Millisecond})
		result := make(chan error, 1)
		go func() { result <- m.Send(within(t), "node2", "", nil) }()
		testwait.Receive(t, "request arrives", h.arrived)
		if err := m.Push(within(t), "node2", "", nil); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "the idle one is closed", func() bool { return m.Stats().IdleClosed == 1 })
		close(h.release)
		if err := testwait.Receive(t, "reply", result); err != nil {
			t.Errorf("the connection in use was closed: %v", err)
		}
		testwait.For(t, "now it is idle, too", func() bool { return m.Stats().IdleClosed == 2 && m.Stats().Connections == 0 })
		if err := m.Send(within(t), "node2", "", nil); err != nil {
			t.Errorf("Send after the idle close: %v", err)
		}
		if s := m.Stats(); s.PushesLost != (unicast.LostPushes{}) || s.Lost != 0 {
			t.Errorf("got stats %+v, want no lost pushes or connections", s)
		}
	})
}

func TestConnectionsAreBounded(t *testing.T) {
	w := newWorld()
	h := newBlock()
	nodes := []string{"a", "b", "c"}
	for _, name := range nodes {
		w.listen(t, name, on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
			if m.Topic == "hold" {
				return h.Handle(ctx, m)
			}
			return nil, nil
		}), unicast.Config{})
	}
	m := w.listen(t, "node1", nil, unicast.Config{MaxConnections: 2})
	for _, name := range append(nodes, nodes...) {
		if err := m.Send(within(t), name, "", nil); err != nil {
			t.Fatal(err)
		}
		if s := m.Stats(); s.Connections > 2 {
			t.Fatalf("got %d connections, want at most 2", s.Connections)
		}
	}
	if s := m.Stats(); s.Evictions != 4 || s.Dials != 6 {
		t.Errorf("got %d evictions and %d dials, want 4 and 6 from LRU eviction", s.Evictions, s.Dials)
	}
	// b and c are connected with a call in flight each, so neither can be evicted for a.
	results := make(chan error, 2)
	for _, name := range nodes[1:] {
		go func() { results <- m.Send(within(t), name, "hold", nil) }()
		testwait.Receive(t, "request arrives", h.arrived)
	}
	wantFailure(t, m.Send(within(t), "a", "", nil), unicast.NotDelivered, unicast.ErrBusy)
	close(h.release)
	if err := errors.Join(testwait.Receive(t, "reply", results), testwait.Receive(t, "reply", results)); err != nil {
		t.Error(err)
	}
	if err := m.Send(within(t), "a", "", nil); err != nil {
		t.Errorf("Send after the other calls finished: %v", err)
	}
}

func TestRequestsInFlightAreBounded(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		w.listen(t, "node2", h, unicast.Config{})
		m := w.listen(t, "node1", h, unicast.Config{InFlight: 2})
		for _, node := range []string{"node2", "node1"} {
			results := make(chan error, 2)
			for range 2 {
				go func() { results <- m.Send(within(t), node, "", nil) }()
				testwait.Receive(t, "request arrives", h.arrived)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Millisecond)
			defer cancel()
			wantFailure(t, m.Send(ctx, node, "", nil), unicast.NotDelivered, unicast.ErrBusy, context.DeadlineExceeded)
			if len(h.arrived) != 0 {
				t.Error("a third call reached the handler")
			}
			waiting := make(chan error, 1)
			go func() { waiting <- m.Send(within(t), node, "", nil) }()
			testwait.For(t, "it waits", func() bool { return m.Stats().InFlight == 3 })
			h.release <- struct{}{}
			h.release <- struct{}{}
			testwait.Receive(t, "the waiting call gets a slot", h.arrived)
			h.release <- struct{}{}
			if err := errors.Join(testwait.Receive(t, "reply", results), testwait.Receive(t, "reply", results), testwait.Receive(t, "reply", waiting)); err != nil {
				t.Error(err)
			}
		}
	})
}

// Pushes that arrive but are not handled are counted per sender.
func TestPushesDroppedAreCounted(t *testing.T) {
	w := newWorld()
	inbox := unicast.NewInbox(1, 0)
	mux := unicast.NewMux()
	for topic, h := range map[string]unicast.Handler{
		"fails":  on(func(context.Context, unicast.Message) ([]byte, error) { return nil, errors.New("out of paper") }),
		"panics": on(func(context.Context, unicast.Message) ([]byte, error) { panic("out of ink") }),
		"full":   inbox,
		"good":   echo,
	} {
		if err := mux.Route(topic, h); err != nil {
			t.Fatal(err)
		}
	}
	there := w.listen(t, "node2", mux, unicast.Config{})
	for name, topics := range map[string][]string{
		"node1": {"good", "full", "full", "nobody's", "good"},
		"node3": {"fails", "good", "panics"},
		"node4": {"good"},
	} {
		m := w.listen(t, name, nil, unicast.Config{})
		for _, topic := range topics {
			mustPush(t, m, topic)
		}
	}
	testwait.For(t, "all were handled", func() bool { return there.Stats().Push.Received == 9 && there.Stats().Handling == 0 })
	for name, want := range map[string]unicast.DroppedPushes{
		"node1": {Busy: 1, NoListener: 1},
		"node3": {HandlerFailed: 2},
		"node4": {},
	} {
		testwait.For(t, "the dropped pushes of "+name+" are counted", func() bool { return peerOf(there, name).PushesDropped == want })
	}
}

// Pushes that were accepted but never written are counted by reason.
func TestPushesLostAreCounted(t *testing.T) {
	for name, end := range map[string]func(w *world, m *unicast.Messenger, kill func()){
		"connection lost": func(_ *world, _ *unicast.Messenger, kill func()) { kill() },
		"node gone": func(w *world, _ *unicast.Messenger, _ func()) {
			w.change("full", func(p *nodeState) { p.err = errFailed })
		},
		"closed": func(_ *world, m *unicast.Messenger, _ func()) { m.Close() },
	} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			peer := newRawPeer(t, greetPull, false)
			w.addAddress("full", peer.url)
			m := w.listen(t, "node1", nil, unicast.Config{IdleTimeout: time.Second})
			accepted := fill(t, m, "full", 1<<20)
			end(w, m, peer.kill)
			testwait.For(t, "the loss is counted", func() bool {
				l := m.Stats().PushesLost
				return l.Bytes > 0 && l.ConnectionLost+l.NodeGone+l.Closed >= 1
			})
			l := m.Stats().PushesLost
			if of := peerOf(m, "full").PushesLost; of != l {
				t.Errorf("got %+v for the peer, want the total %+v", of, l)
			}
			for reason, n := range map[string]uint64{"connection lost": l.ConnectionLost, "node gone": l.NodeGone, "closed": l.Closed} {
				if (n > 0) != (reason == name) || n > accepted {
					t.Errorf("%s: got %d lost of %d accepted, want losses only for the reason %s", reason, n, accepted, name)
				}
			}
		})
	}
}
