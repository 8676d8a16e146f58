package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// A mailbag is a gossip consumer that records what it receives.
type mailbag struct {
	mu       sync.Mutex
	payloads []string
	states   []string
}

func (b *mailbag) receive(p []byte) {
	b.mu.Lock()
	b.payloads = append(b.payloads, string(p))
	b.mu.Unlock()
}

func (b *mailbag) merge(s []byte, fresh bool) {
	b.mu.Lock()
	b.states = append(b.states, fmt.Sprintf("%s %v", s, fresh))
	b.mu.Unlock()
}

func (b *mailbag) got() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.payloads)
}

func attach(t testing.TB, n *Node, state func() []byte) *mailbag {
	t.Helper()
	b := &mailbag{}
	if _, err := n.AttachGossip(b.receive, state, b.merge); err != nil {
		t.Fatal(err)
	}
	return b
}

func TestGossip(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"", "0123456789abcdef"} {
		t.Run("key "+key, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				a, b := start(t, "node1", withKey(key)), start(t, "node2", withKey(key))
				bag := attach(t, b, nil)
				if err := a.Gossip([]byte("nobody is there"), false); err != nil || a.Stats().GossipAlone != 1 {
					t.Errorf("Gossip without peers: got %v, want nil and GossipAlone 1", err)
				}
				join(t, b, a)
				converge(t, a, b)
				largest := bytes.Repeat([]byte("x"), a.gossip.limit())
				for _, payload := range [][]byte{[]byte("small"), {0}, largest} {
					if err := a.Gossip(payload, false); err != nil {
						t.Fatal(err)
					}
					testwait.For(t, fmt.Sprintf("%d bytes arrive", len(payload)), func() bool {
						return slices.Contains(bag.got(), string(payload))
					})
				}
				var limit *codec.LimitError
				if err := a.Gossip(append(largest, 'x'), true); !errors.As(err, &limit) || limit.Size != limit.Limit+1 || limit.Limit != a.gossip.limit() {
					t.Errorf("oversized payload: got %v, want a LimitError for the packet size", err)
				}
				if err := a.Gossip(nil, false); !errors.Is(err, ErrEmpty) {
					t.Errorf("empty payload: got %v, want ErrEmpty", err)
				}
				_ = a.Close()
				if err := a.Gossip([]byte("x"), false); !errors.Is(err, ErrClosed) {
					t.Errorf("after Close: got %v, want ErrClosed", err)
				}
			})
		})
	}
}

func TestGossipBudgetMatchesMeasuredCapacity(t *testing.T) {
	for _, c := range []struct {
		nodes, interval, udp, members int
		want                          float64
	}{
		{3, 200, 1400, 50, 11.25},
		{3, 200, 1400, 100, 7.5},
		{4, 20, 1400, 50, 150},
		{3, 50, 8192, 50, 300},
	} {
		cfg := &memberlist.Config{GossipNodes: c.nodes, GossipInterval: time.Duration(c.interval) * time.Millisecond, UDPBufferSize: c.udp, RetransmitMult: 4}
		var members atomic.Int64
		members.Store(int64(c.members))
		g := newGossip(cfg, members.Load)
		if got := g.rate(c.members) * float64(g.perPacket(200-wire.MsgHeader)); math.Abs(got-c.want) > 0.02*c.want {
			t.Errorf("%+v: got %.2f messages a second, want %.2f", c, got, c.want)
		}
	}
}

func TestGossipBudget(t *testing.T) {
	var members atomic.Int64
	members.Store(50)
	g := newGossip(lanConfig(), members.Load)
	now := time.Now()
	payload := make([]byte, 200-wire.MsgHeader)
	send := func(relay bool) *GossipBusyError {
		_, busy := g.enqueue(payload, relay, true, now)
		return busy
	}
	burst := 0
	for send(false) == nil {
		burst++
	}
	if burst < gossipBurstPackets || burst > 60 {
		t.Errorf("got a burst of %d messages, want %d to 60", burst, gossipBurstPackets)
	}
	busy := send(false)
	if busy == nil || !errors.Is(busy, ErrGossipBusy) || math.Abs(busy.Rate-11.25) > 0.1 || busy.Members != 50 || busy.RetryAfter <= 0 || busy.RetryAfter > time.Second {
		t.Fatalf("got %+v, want ErrGossipBusy with rate 11.25, 50 members and RetryAfter up to 1s", busy)
	}
	now = now.Add(busy.RetryAfter + time.Millisecond)
	if err := send(false); err != nil {
		t.Errorf("still refused after RetryAfter: %v", err)
	}
	// Over ten seconds, the budget admits ten times the rate.
	accepted := 0
	for range 1000 {
		now = now.Add(10 * time.Millisecond)
		if send(false) == nil {
			accepted++
		}
	}
	if accepted < 105 || accepted > 120 {
		t.Errorf("accepted %d messages in ten seconds, want 105 to 120", accepted)
	}
	// Relayed messages are always accepted, and use up the budget for the node's own messages.
	for range 500 {
		now = now.Add(20 * time.Millisecond)
		if busy := send(true); busy != nil {
			t.Fatalf("a relay was refused: %v", busy)
		}
	}
	if send(false) == nil {
		t.Error("the node's own message was accepted although relays had used up the budget")
	}
}

func TestGossipQueueIsBounded(t *testing.T) {
	var members atomic.Int64
	members.Store(50)
	g := newGossip(lanConfig(), members.Load)
	now := time.Now()
	dropped := 0
	for range gossipQueue + 100 {
		if cut, _ := g.enqueue([]byte("relayed"), true, true, now); cut {
			dropped++
		}
	}
	if queued := g.queue.NumQueued(); queued != gossipQueue || dropped != 100 {
		t.Errorf("got %d queued and %d dropped, want %d and 100", queued, dropped, gossipQueue)
	}
	now = now.Add(time.Hour)
	if _, busy := g.enqueue([]byte("own"), false, true, now); busy == nil || busy.RetryAfter <= 0 {
		t.Errorf("own message with a full queue: got %v, want a busy error with RetryAfter", busy)
	}
}

// memberlist corrupts a packet that has more than 255 messages.
func TestTinyMessagesDoNotOverfillPacket(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2")
		bag := attach(t, nodes[1], nil)
		const messages = 600
		for i := range messages {
			if err := nodes[0].Gossip([]byte{byte(i)}, true); err != nil {
				t.Fatal(err)
			}
		}
		testwait.For(t, "all arrive", func() bool { return len(bag.got()) >= messages })
		var q memberlist.TransmitLimitedQueue
		q.RetransmitMult, q.NumNodes = 4, func() int { return 2 }
		for range 1000 {
			q.QueueBroadcast(queuedMsg(wire.UserMsg(wire.MsgGossip, []byte{1})))
		}
		if n := len(q.GetBroadcasts(messageHeader, nodes[0].gossip.packet)); n > 240 {
			t.Errorf("got %d messages in a packet, want at most 240", n)
		}
	})
}

func TestAttach(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2")
		a, b := nodes[0], nodes[1]
		if err := a.Gossip([]byte("too early"), false); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "it is ignored and counted", func() bool { return b.Stats().InboundIgnored > 0 })
		entered, leave := make(chan struct{}, 8), make(chan struct{})
		detach, err := b.AttachGossip(func([]byte) { entered <- struct{}{}; <-leave }, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := b.AttachGossip(func([]byte) {}, nil, nil); !errors.Is(err, ErrAttached) {
			t.Errorf("second consumer: got %v, want ErrAttached", err)
		}
		if err := a.SendReliable(testContext(t), "node2", []byte("x")); err != nil {
			t.Fatal(err)
		}
		<-entered
		detached := make(chan struct{})
		go func() { detach(); close(detached) }()
		select {
		case <-detached:
			t.Error("detach did not wait for the consumer")
		case <-time.After(20 * time.Millisecond):
		}
		close(leave)
		<-detached
		detach() // a second call is harmless
		bag := &mailbag{}
		detach, err = b.AttachGossip(bag.receive, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := a.SendReliable(testContext(t), "node2", []byte("again")); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "the next consumer gets it", func() bool { return slices.Contains(bag.got(), "again") })
		_ = b.Close()
		detach()
		if _, err := b.AttachGossip(func([]byte) {}, nil, nil); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed", err)
		}
	})
}

func TestInboxIsBounded(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		entered, leave := make(chan struct{}, inboxMessages+1), make(chan struct{})
		if _, err := n.AttachGossip(func([]byte) { entered <- struct{}{}; <-leave }, nil, nil); err != nil {
			t.Fatal(err)
		}
		message := wire.UserMsg(wire.MsgGossip, []byte("x"))
		n.handleMsg(message)
		<-entered
		for range inboxMessages + 10 {
			n.handleMsg(message)
		}
		if s := n.Stats(); s.InboundQueued != inboxMessages || s.InboundDropped != 10 {
			t.Errorf("got %d queued and %d dropped, want %d and 10", s.InboundQueued, s.InboundDropped, inboxMessages)
		}
		close(leave)
		testwait.For(t, "the queue is empty", func() bool { return n.Stats().InboundQueued == 0 })

		n = start(t, "node2")
		c := &consumer{detach: func() {}}
		n.inbox.consumer.Store(c)
		n.inbox.deliver(make([]byte, inboxBytes+1), false)
		n.inbox.deliver(make([]byte, 1), false)
		m, _ := c.next(t.Context())
		if size := len(m.payload); size != inboxBytes+1 || c.bytes != 0 || n.Stats().InboundDropped != 1 {
			t.Errorf("got a payload of %d bytes with %d still counted, want %d with 0 and one dropped message", size, c.bytes, inboxBytes+1)
		}
	})
}

func TestStateExchangeCarriesConsumerState(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a, b := start(t, "node1"), start(t, "node2")
		atA := attach(t, a, func() []byte { return []byte("from a") })
		atB := attach(t, b, func() []byte { return []byte("from b") })
		join(t, b, a)
		states := func(bag *mailbag) []string {
			bag.mu.Lock()
			defer bag.mu.Unlock()
			return slices.Clone(bag.states)
		}
		testwait.For(t, "the first exchange", func() bool { return len(states(atA)) > 0 && len(states(atB)) > 0 })
		join(t, b, a)
		testwait.For(t, "the second exchange", func() bool { return len(states(atA)) > 1 && len(states(atB)) > 1 })
		if got := states(atA)[:2]; !slices.Equal(got, []string{"from b true", "from b false"}) {
			t.Errorf("a got %q, want b's state as fresh and then as not fresh", got)
		}
		if got := states(atB)[:2]; !slices.Equal(got, []string{"from a true", "from a false"}) {
			t.Errorf("b got %q, want a's state as fresh and then as not fresh", got)
		}
		big := start(t, "big")
		attach(t, big, func() []byte { return make([]byte, maxGossipState+1) })
		join(t, big, a)
		if big.Stats().StateTooLarge == 0 || a.Stats().Malformed != 0 {
			t.Error("an oversized state was sent")
		}
	})
}

func TestReceiveMalformed(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		bad := [][]byte{nil, {1}, {1, 1}, {2, 1, 0}, {1, 99, 0}, {1, wire.MsgQueryWithRecord, 1}, {1, wire.MsgGoodbye, 1}, wire.UserMsg(wire.MsgGoodbye, make([]byte, 8+codec.MaxName+1))}
		for _, b := range bad {
			n.handleMsg(b)
		}
		if got := n.Stats().Malformed; got != uint64(len(bad)) {
			t.Errorf("got Malformed %d, want %d", got, len(bad))
		}
	})
}

func TestSendReliable(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2")
		a := nodes[0]
		bag, own := attach(t, nodes[1], nil), attach(t, a, nil)
		ctx := testContext(t)
		big := string(bytes.Repeat([]byte("big"), 1<<20))
		for _, payload := range []string{"x", big} {
			if err := a.SendReliable(ctx, "node2", []byte(payload)); err != nil {
				t.Fatal(err)
			}
			testwait.For(t, "it arrives", func() bool { return slices.Contains(bag.got(), payload) })
		}
		if err := a.SendReliable(ctx, "node1", []byte("to myself")); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "it arrives", func() bool { return slices.Contains(own.got(), "to myself") })
		var limit *codec.LimitError
		if err := a.SendReliable(ctx, "node2", make([]byte, maxReliable+1)); !errors.As(err, &limit) {
			t.Errorf("oversized payload: got %v, want a LimitError", err)
		}
		if err := a.SendReliable(ctx, "node2", nil); !errors.Is(err, ErrEmpty) {
			t.Errorf("empty payload: got %v, want ErrEmpty", err)
		}
		if err := a.SendReliable(ctx, "node9", []byte("x")); !errors.Is(err, ErrUnknownNode) {
			t.Errorf("unknown node: got %v, want ErrUnknownNode", err)
		}
		cancelled, cancel := context.WithCancel(ctx)
		cancel()
		if err := a.SendReliable(cancelled, "node2", []byte("x")); !errors.Is(err, context.Canceled) {
			t.Errorf("cancelled context: got %v, want context.Canceled", err)
		}
		_ = nodes[1].Close()
		if err := a.SendReliable(ctx, "node2", []byte("x")); err == nil {
			t.Error("SendReliable to a closed node succeeded")
		}
		waitStatus(t, a, "node2", Failed)
		if err := a.SendReliable(ctx, "node2", []byte("x")); !errors.Is(err, ErrFailed) {
			t.Errorf("failed node: got %v, want ErrFailed", err)
		}
		if s := a.Stats(); s.ReliableSent != 3 || s.ReliableFailed != 1 {
			t.Errorf("got %d sent and %d failed, want 3 and 1", s.ReliableSent, s.ReliableFailed)
		}
	})
}

// The peer reads nothing, and memberlist sets no write deadline.
func TestSendReliableToStalledPeerCanBeInterrupted(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "node1")
		mute := muteListener(t)
		h, err := seeds.ParseHostPort(mute, -1)
		if err != nil {
			t.Fatal(err)
		}
		peer := aliveOf(t, &codec.Metadata{Name: "mute", Instance: 7, Epoch: 1})
		peer.Port = uint16(h.Port)
		must(t, deliverAlive(a, peer))
		cause := errors.New("enough")
		ctx, cancel := context.WithTimeoutCause(context.Background(), 50*time.Millisecond, cause)
		defer cancel()
		if err := a.SendReliable(ctx, "mute", make([]byte, 16<<20)); !errors.Is(err, cause) {
			t.Errorf("after the deadline: got %v, want the context's cause", err)
		}
		time.AfterFunc(50*time.Millisecond, func() { _ = a.Close() })
		if err := a.SendReliable(context.Background(), "mute", make([]byte, 16<<20)); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed", err)
		}
	})
}
