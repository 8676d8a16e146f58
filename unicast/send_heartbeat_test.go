package unicast_test

import (
	"cmp"
	"context"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

const testHeartbeat = 300 * time.Millisecond

// insertProxy puts one proxy in front of the given services of node.
func (w *world) insertProxy(t *testing.T, node string, services ...string) *proxy {
	t.Helper()
	p := newProxy(t, tcp(w.url(node, services[0])))
	for _, service := range services {
		w.change(node, func(at *nodeState) { at.services[service] = "tcp://" + p.addr })
	}
	return p
}

func peerOf(m *unicast.Messenger, node string) (s unicast.PeerStats) {
	for _, s := range m.Stats().Peers {
		if s.Node == node {
			return s
		}
	}
	return s
}

// A peer that silently becomes unreachable is detected. When it returns, waiting calls resume automatically,
// including those that were already written.
func TestUnresponsivePeer(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		w.listen(t, "node2", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
			if m.Topic == "hold" {
				return h.Handle(ctx, m)
			}
			return nil, nil
		}), unicast.Config{})
		rep := w.insertProxy(t, "node2", unicast.ServiceRep)
		pull := w.insertProxy(t, "node2", unicast.ServicePull)
		m := w.listen(t, "node1", nil, unicast.Config{Heartbeat: testHeartbeat})
		held := make(chan error, 1)
		go func() { held <- m.Send(within(t), "node2", "hold", nil) }()
		testwait.Receive(t, "it arrives", h.arrived)
		if err := m.Push(within(t), "node2", "", nil); err != nil {
			t.Fatal(err)
		}
		if s := peerOf(m, "node2"); s.Connections != 2 || !s.Unresponsive.IsZero() {
			t.Errorf("before the outage: got %+v, want 2 connections and a responsive peer", s)
		}
		rep.pause()
		pull.pause()
		testwait.For(t, "the connections are closed", func() bool { return m.Stats().Connections == 0 })
		if s := m.Stats(); s.Unresponsive != 1 || s.Heartbeats == 0 || peerOf(m, "node2").Unresponsive.IsZero() {
			t.Errorf("got stats %+v, want the peer marked unresponsive after heartbeats", s)
		}

		waiting := make(chan error, 1)
		go func() { waiting <- m.Send(within(t), "node2", "", nil) }()
		testwait.For(t, "both wait", func() bool { return m.Stats().InFlight == 2 })
		close(h.release)
		rep.resume()
		pull.resume()
		if err := testwait.Receive(t, "the written call is answered", held); err != nil || len(h.arrived) > 0 {
			t.Errorf("got %v with %d repeated handler calls, want nil and 0", err, len(h.arrived))
		}
		if err := testwait.Receive(t, "the waiting call resumes", waiting); err != nil {
			t.Error(err)
		}
		if err := m.Push(within(t), "node2", "", nil); err != nil {
			t.Error(err)
		}
		if s := peerOf(m, "node2"); s.Connections != 2 || !s.Unresponsive.IsZero() {
			t.Errorf("after the outage: got %+v, want 2 connections and a responsive peer", s)
		}
	})
}

// A push connection carries nothing back, so a second connection carries the heartbeats. Unwritten pushes are sent
// after the peer returns.
func TestUnresponsivePeerOfPushes(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h, came := topics()
		w.listen(t, "node2", h, unicast.Config{})
		rep := w.insertProxy(t, "node2", unicast.ServiceRep)
		pull := w.insertProxy(t, "node2", unicast.ServicePull)
		m := w.listen(t, "node1", nil, unicast.Config{Heartbeat: testHeartbeat, QueueBytes: 1 << 20})
		if err := m.Push(within(t), "node2", "first", nil); err != nil {
			t.Fatal(err)
		}
		testwait.Receive(t, "it comes", came)
		testwait.For(t, "a heartbeat is sent", func() bool { return m.Stats().Heartbeats > 0 })
		rep.pause()
		pull.pause()
		testwait.For(t, "the connections are closed", func() bool { return m.Stats().Unresponsive > 0 })
		const n = 3
		pushed := make(chan error, 1)
		go func() {
			for i := range n {
				if err := m.Push(within(t), "node2", strconv.Itoa(i), nil); err != nil {
					pushed <- err
					return
				}
			}
			pushed <- nil
		}()
		testwait.For(t, "it dials", func() bool { return m.Stats().InFlight > 0 })
		rep.resume()
		pull.resume()
		for i := range n {
			if topic := testwait.Receive(t, "a push", came); topic != strconv.Itoa(i) {
				t.Errorf("want push %d, got %q", i, topic)
			}
		}
		if err := testwait.Receive(t, "all were accepted", pushed); err != nil {
			t.Error(err)
		}
		if l := m.Stats().PushesLost; l != (unicast.LostPushes{}) {
			t.Errorf("got lost pushes %+v, want none", l)
		}
	})
}

// The kernel of a frozen process keeps acknowledging bytes, which must not count as a sign that the peer is
// responsive.
func TestFrozenPeerIsNoticedUnderATrickle(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", echo, unicast.Config{})
		rep, pull := w.insertProxy(t, "node2", unicast.ServiceRep), w.insertProxy(t, "node2", unicast.ServicePull)
		m := w.listen(t, "node1", nil, unicast.Config{})
		if err := cmp.Or(m.Push(t.Context(), "node2", "", nil), m.Send(t.Context(), "node2", "", nil)); err != nil {
			t.Fatal(err)
		}
		rep.pause()
		pull.pause()
		for frozen := time.Now(); m.Stats().Unresponsive == 0; time.Sleep(10 * time.Millisecond) {
			if time.Since(frozen) > 6600*time.Millisecond { // the monitor checks four times per heartbeat interval
				t.Fatal("not noticed within three heartbeats")
			}
			_ = m.Push(t.Context(), "node2", "", nil) // the last push may fail as its connection closes
		}
	})
}

// A losingNetwork silently drops one connection: the first that gets a single write of more than 16 KiB.
type losingNetwork struct {
	underlay.Network
	done atomic.Bool

	// If delay is not 0, that connection keeps working. It only reports unacknowledged data for delay, as if it had
	// been idle for idle before.
	delay, idle time.Duration
}

type lostConn struct {
	net.Conn
	network *losingNetwork
	since   atomic.Pointer[time.Time] // when the loss started; nil while the connection works
}

func (n *losingNetwork) DialContext(ctx context.Context, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, address)
	if err != nil {
		return nil, err
	}
	return &lostConn{Conn: conn, network: n}, nil
}

func (c *lostConn) Write(b []byte) (int, error) {
	if len(b) > 16<<10 && !c.network.done.Swap(true) {
		c.since.Store(new(time.Now()))
	}
	if c.since.Load() != nil && c.network.delay == 0 {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *lostConn) Progress() (underlay.Progress, bool) {
	progress, known := c.Conn.(underlay.ProgressConn).Progress()
	if since, n := c.since.Load(), c.network; since != nil && (n.delay == 0 || time.Since(*since) < n.delay) {
		progress.Unanswered = n.idle + time.Since(*since)
	}
	return progress, known
}

func TestLostBulkConnectionIsReplaced(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", echo, unicast.Config{})
		networks.Store(t, &losingNetwork{Network: networkOf(t)})
		m := w.listen(t, "node1", nil, unicast.Config{})
		begun := time.Now()
		err := m.Send(within(t), "node2", "", make([]byte, 100<<10))
		if took, s := time.Since(begun), m.Stats(); err != nil || took > 9*time.Second || s.SilentLinks != 1 || s.Unresponsive != 0 {
			t.Errorf("got %v after %v with %d silent links and %d unresponsive peers, want nil within 9s, 1 and 0", err, took, s.SilentLinks, s.Unresponsive)
		}
	})
}

// A later call moves to a new connection, on which the peer responds. The first call must not be left waiting on the
// dead one.
func TestDeliveredCallLeavesAForgottenConnection(t *testing.T) {
	for name, size := range map[string]int{"small": 0, "bulk": 100 << 10} {
		runSimulated(t, name, func(t *testing.T) {
			w, h := newWorld(), newBlock()
			w.listen(t, "node2", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
				if m.Topic == "hold" {
					return h.Handle(ctx, m)
				}
				return nil, nil
			}), unicast.Config{})
			m := w.listen(t, "node1", nil, unicast.Config{})
			if err := m.Send(within(t), "node2", "", nil); err != nil {
				t.Fatal(err)
			}
			delivered := make(chan error, 1)
			go func() { delivered <- m.Send(within(t), "node2", "hold", make([]byte, size)) }()
			testwait.Receive(t, "it arrives", h.arrived)
			time.Sleep(10 * time.Millisecond) // lets the TCP acknowledgement arrive

			networkOf(t).(*simnet.Process).LoseStreams()
			lost := time.Now()
			close(h.release)
			err := cmp.Or(m.Send(within(t), "node2", "", nil), <-delivered)
			if took := time.Since(lost); err != nil || took > 5*time.Second || len(h.arrived) > 0 {
				t.Errorf("got %v after %v with %d repeated handler calls, want nil within 5s and 0", err, took, len(h.arrived))
			}
		})
	}
}

// If a link became congested while a connection was idle, the connection's next bytes are retransmitted several
// times.
func TestIdleTimeDoesNotCountAsSilence(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", echo, unicast.Config{})
		networks.Store(t, &losingNetwork{Network: networkOf(t), idle: 12 * time.Second, delay: 4 * time.Second})
		m := w.listen(t, "node1", nil, unicast.Config{})
		err := m.Send(within(t), "node2", "", make([]byte, 100<<10))
		time.Sleep(10 * time.Second)
		if silent := m.Stats().SilentLinks; err != nil || silent != 0 {
			t.Errorf("got %v and %d silent links, want nil and 0", err, silent)
		}
	})
}

// A peer that has stopped reading because its queue is full is still alive, and eventually answers its calls.
func TestBusyPeerIsNotUnresponsive(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		w.listen(t, "node2", h, unicast.Config{QueueBytes: 1 << 10})
		m := w.listen(t, "node1", nil, unicast.Config{Heartbeat: testHeartbeat})
		const n = 10
		results := make(chan error, n)
		for range n {
			go func() { results <- m.Send(within(t), "node2", "", nil) }()
		}
		testwait.Receive(t, "the first arrives", h.arrived)
		testwait.For(t, "a heartbeat goes unanswered", func() bool { return m.Stats().SilentLinks+m.Stats().Unresponsive > 0 })
		asked := m.Stats().Heartbeats
		testwait.For(t, "more heartbeats are sent", func() bool { return m.Stats().Heartbeats > asked+2 })
		if s := m.Stats(); s.Unresponsive != 0 || s.SilentLinks != 1 || s.Lost != 0 {
			t.Errorf("got %d silent links and %d lost, want 1 and 0 and no unresponsive peer", s.SilentLinks, s.Lost)
		}
		close(h.release)
		for range n {
			if err := testwait.Receive(t, "a call is answered", results); err != nil {
				t.Error(err)
			}
		}
	})
}

// A connection whose route is lost is replaced although its peer is alive. Calls in flight on it are resent and
// handled once.
func TestSilentConnectionIsReplaced(t *testing.T) {
	for _, inUse := range []bool{false, true} {
		runSimulated(t, "in use: "+strconv.FormatBool(inUse), func(t *testing.T) {
			w := newWorld()
			h := newBlock()
			w.listen(t, "node2", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
				if m.Topic == "hold" {
					return h.Handle(ctx, m)
				}
				return nil, nil
			}), unicast.Config{})
			direct := tcp(w.url("node2", unicast.ServiceRep))
			hole := w.insertProxy(t, "node2", unicast.ServiceRep)
			p := newProxy(t, hole.addr)
			w.change("node2", func(at *nodeState) { at.services[unicast.ServiceRep] = "tcp://" + p.addr })
			m := w.listen(t, "node1", nil, unicast.Config{Heartbeat: testHeartbeat})
			held := make(chan error, 1)
			if inUse {
				go func() { held <- m.Send(within(t), "node2", "hold", nil) }()
				testwait.Receive(t, "it arrives", h.arrived)
			} else if err := m.Send(within(t), "node2", "", nil); err != nil {
				t.Fatal(err)
			}
			p.setTarget(direct)
			hole.pause() // affects only the first connection
			testwait.For(t, "the connection is found silent", func() bool { return m.Stats().SilentLinks+m.Stats().Unresponsive > 0 })
			if err := m.Send(within(t), "node2", "", nil); err != nil {
				t.Error(err)
			}
			if s := m.Stats(); s.Unresponsive != 0 || s.Dials != 2 {
				t.Errorf("got stats %+v, want 2 dials and no unresponsive peer", s)
			}
			if inUse {
				close(h.release)
				if err := testwait.Receive(t, "the first call", held); err != nil || len(h.arrived) > 0 {
					t.Errorf("got %v with %d repeated handler calls, want nil and 0", err, len(h.arrived))
				}
			}
		})
	}
}

func TestHeartbeatsDoNotKeepIdleConnectionsOpen(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", echo, unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{Heartbeat: testHeartbeat, IdleTimeout: 1000 * time.Millisecond})
		if err := m.Send(within(t), "node2", "", nil); err != nil {
			t.Fatal(err)
		}
		if err := m.Push(within(t), "node2", "", nil); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "heartbeats", func() bool { return m.Stats().Heartbeats > 1 })
		testwait.For(t, "both are closed", func() bool { return m.Stats().Connections == 0 })
		if s := m.Stats(); s.Lost != 0 || s.IdleClosed+s.SilentLinks+s.Unresponsive < 2 || len(s.Peers) != 0 {
			t.Errorf("got %d closed as idle, %d lost and peers %v; want both closed, none lost and no peers", s.IdleClosed, s.Lost, s.Peers)
		}
	})
}

// Dials are retried for as long as a caller waits, and they follow a node that moves.
func TestDialsAreRepeated(t *testing.T) {
	for name, arrive := range map[string]func(t *testing.T, w *world, port int){
		"it comes": func(t *testing.T, w *world, port int) {
			listen(t, &directory{w: w, name: "node2", instance: w.nodes["node2"].instance}, echo, unicast.Config{RepPort: port})
		},
		"it moves": func(t *testing.T, w *world, _ int) {
			w.twin(t, echo)
			w.move("node2", "twin")
		},
	} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			addr := "127.0.0.1:4000"
			w.addAddress("node2", "tcp://"+addr)
			m := w.listen(t, "node1", nil, unicast.Config{})
			const n = 8
			results := make(chan error, 2*n)
			for range n {
				go func() { results <- m.Send(within(t), "node2", "", nil) }()
			}
			testwait.For(t, "dials fail", func() bool { return m.Stats().DialFailures > 2 })
			if s := m.Stats(); s.Dials > 5 {
				t.Errorf("%d callers caused %d dials, want at most 5", n, s.Dials)
			}
			arrive(t, w, portOf(addr))
			for range n {
				if err := testwait.Receive(t, "a call", results); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// Dialing stops when no caller is waiting any more.
func TestDialsStopWhenCallersGiveUp(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.addAddress("node2", "tcp://"+refusing)
		m := w.listen(t, "node1", nil, unicast.Config{Relay: unicast.RelayOff}) // with relays, dialing would continue for a while
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		err := m.Send(ctx, "node2", "", nil)
		wantFailure(t, err, unicast.NotDelivered, context.DeadlineExceeded)
		testwait.For(t, "the dialing stops", func() bool {
			before := m.Stats().Dials
			time.Sleep(2 * testHeartbeat) // longer than the backoff between dials so far
			return m.Stats().Dials == before
		})
	})
}
