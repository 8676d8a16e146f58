package unicast_test

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// move makes the directory list name at the endpoints of other.
func (w *world) move(name, other string) {
	w.change(name, func(p *nodeState) { p.services = w.nodes[other].services })
}

// twin starts a node that answers as node2 at another address; see world.move.
func (w *world) twin(t *testing.T, h unicast.Handler) *unicast.Messenger {
	w.node("twin")
	instance := w.nodes["node2"].instance
	return listen(t, renamed{&directory{w: w, name: "twin", instance: instance}}, h, unicast.Config{})
}

func TestMovedWhileConnecting(t *testing.T) {
	w := newWorld()
	peer := newRawPeer(t, "", true)
	w.addAddress("node2", peer.url)
	w.twin(t, echo)
	m := w.listen(t, "node1", nil, unicast.Config{})
	result := make(chan error, 1)
	go func() { result <- m.Send(within(t), "node2", "", nil) }()
	testwait.For(t, "it connects", func() bool { return peer.accepted.Load() == 1 })
	w.move("node2", "twin")
	if err := testwait.Receive(t, "the call goes to the new address", result); err != nil {
		t.Error(err)
	}
}

func TestMovedWhileWaitingForASlot(t *testing.T) {
	w := newWorld()
	h := newBlock()
	w.listen(t, "node2", h, unicast.Config{})
	w.twin(t, echo)
	m := w.listen(t, "node1", nil, unicast.Config{InFlight: 1})
	first, second := make(chan error, 1), make(chan error, 1)
	go func() { first <- m.Send(within(t), "node2", "", nil) }()
	testwait.Receive(t, "request arrives", h.arrived)
	go func() { second <- m.Send(within(t), "node2", "", nil) }()
	testwait.For(t, "the second waits", func() bool { return m.Stats().InFlight == 2 })
	w.move("node2", "twin")
	if err := testwait.Receive(t, "the second goes to the new address", second); err != nil {
		t.Error(err)
	}
	close(h.release)
	if err := testwait.Receive(t, "the first is answered", first); err != nil {
		t.Error(err)
	}
}

// Pushes queued for the old address precede those for the new address.
func TestPushesDoNotOvertake(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		peer := newRawPeer(t, greetPull, false)
		w.addAddress("node2", peer.url)
		w.twin(t, echo)
		m := w.listen(t, "node1", nil, unicast.Config{})
		fill(t, m, "node2", 1<<20)
		w.move("node2", "twin")
		result := make(chan error, 1)
		go func() { result <- m.Push(within(t), "node2", "", nil) }()
		testwait.For(t, "the push is in progress", func() bool { return m.Stats().InFlight == 1 })
		if err := m.Send(within(t), "node2", "", nil); err != nil {
			t.Error(err)
		}
		if s := m.Stats(); s.Dials != 2 {
			t.Errorf("%d dials, want one for the old pushes and one for the request", s.Dials)
		}
		peer.kill()
		if err := testwait.Receive(t, "push", result); err != nil {
			t.Error(err)
		}
	})
}

// A node that is leaving may still read the pushes that were accepted earlier.
func TestPushesReachANodeThatLeaves(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		there := w.listen(t, "node2", h, unicast.Config{QueueBytes: 1 << 20})
		m := w.listen(t, "node1", nil, unicast.Config{QueueBytes: 1 << 20})
		accepted := fill(t, m, "node2", 256<<10)
		w.change("node2", func(p *nodeState) { p.err = errLeft })
		close(h.release)
		testwait.For(t, "all are handled", func() bool { return there.Stats().Push.Handled == accepted })
		testwait.For(t, "the connection is closed", func() bool { return m.Stats().Connections == 0 })
		if s := m.Stats(); s.PushesLost != (unicast.LostPushes{}) {
			t.Errorf("got lost pushes %+v, want none", s.PushesLost)
		}
	})
}

// A staleDirectory returns one outdated lookup result.
type staleDirectory struct {
	*directory
	old atomic.Pointer[codec.Endpoint]
}

func (d *staleDirectory) Lookup(node, service string) (codec.Endpoint, error) {
	if old := d.old.Swap(nil); old != nil {
		return *old, nil
	}
	return d.directory.Lookup(node, service)
}

func TestStaleLookupDoesNotReplaceConnection(t *testing.T) {
	w := newWorld()
	w.listen(t, "node2", echo, unicast.Config{})
	dir := &staleDirectory{directory: w.node("node1")}
	m := listen(t, dir, nil, unicast.Config{})
	if err := m.Send(within(t), "node2", "", nil); err != nil {
		t.Fatal(err)
	}
	dir.old.Store(&codec.Endpoint{URL: "tcp://127.0.0.1:1", Instance: 99})
	if err := m.Send(within(t), "node2", "", nil); err != nil {
		t.Error(err)
	}
	if s := m.Stats(); s.Dials != 1 || s.Connections != 1 {
		t.Errorf("got %d dials and %d connections, want 1 and 1", s.Dials, s.Connections)
	}
}

// Calls in progress survive the node's withdrawal of its endpoints, and fail when the node does.
func TestNodeFailsAfterItWithdrew(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		w.listen(t, "node2", h, unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{InFlight: 1, RestartWait: -1})
		first, second := make(chan error, 1), make(chan error, 1)
		go func() { first <- m.Send(within(t), "node2", "", nil) }()
		testwait.Receive(t, "request arrives", h.arrived)
		go func() { second <- m.Send(within(t), "node2", "", nil) }()
		testwait.For(t, "the second waits for a slot", func() bool { return m.Stats().InFlight == 2 })
		w.change("node2", func(p *nodeState) { clear(p.services) })
		err := testwait.Receive(t, "the second notices that node2 withdrew", second)
		wantFailure(t, err, unicast.NotDelivered, errNoService)
		if len(first) > 0 {
			t.Errorf("the first call also returned: %v", <-first)
		}
		w.change("node2", func(p *nodeState) { p.err = errFailed })
		err = testwait.Receive(t, "the first returns", first)
		if wantFailure(t, err, unicast.Unknown); errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the first call returned only at its deadline: %v", err)
		}
	})
}

// The first connection is evicted for another node while its pushes are still being handled.
func TestPushesKeepTheirOrderOnTheNextConnection(t *testing.T) {
	simulated(t, func(t *testing.T) {
		const n = 10
		w := newWorld()
		h := newBlock()
		w.listen(t, "node2", h, unicast.Config{})
		w.listen(t, "node3", echo, unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{MaxConnections: 1})
		push := func(topic string) {
			if err := m.Push(within(t), "node2", topic, nil); err != nil {
				t.Error(err)
			}
		}
		for i := range n {
			push(strconv.Itoa(i))
		}
		testwait.For(t, "they are written", func() bool { return m.Stats().PushesQueued == 0 })
		if first := testwait.Receive(t, "the first push", h.arrived); first.Topic != "0" {
			t.Fatalf("got push %s first, want 0", first.Topic)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		_ = m.Send(ctx, "node3", "", nil) // evicts the connection, even if the call times out
		if n := m.Stats().Evictions; n != 1 {
			t.Fatalf("got %d evictions, want 1", n)
		}
		last := make(chan struct{})
		go func() {
			defer close(last)
			for errors.Is(m.Push(within(t), "node2", strconv.Itoa(n), nil), unicast.ErrBusy) {
				runtime.Gosched()
			}
		}()
		select {
		case m := <-h.arrived:
			t.Fatalf("push %s overtook the first", m.Topic)
		case <-time.After(100 * time.Millisecond): // long enough for a push to overtake
		}
		close(h.release)
		testwait.Receive(t, "the last push is accepted", last)
		for i := 1; i <= n; i++ {
			if m := testwait.Receive(t, "push", h.arrived); m.Topic != strconv.Itoa(i) {
				t.Fatalf("want push %d, got %s", i, m.Topic)
			}
		}
		if s := m.Stats(); s.Lost != 0 || s.PushesLost != (unicast.LostPushes{}) {
			t.Errorf("got stats %+v, want no lost connections or pushes", s)
		}
	})
}
