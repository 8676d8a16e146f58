package cluster

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A mailbag is a gossip consumer that records what it receives.
type mailbag struct {
	mu       sync.Mutex
	payloads []string

	digest, differs atomic.Uint64 // differs is the latest member with another digest, plus 1
}

func (b *mailbag) receive(p []byte, _ bool) {
	b.mu.Lock()
	b.payloads = append(b.payloads, string(p))
	b.mu.Unlock()
}

func (b *mailbag) got() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.payloads)
}

// consumer echoes calls. It fails the call "fail", and never answers "hang".
func (b *mailbag) consumer() wiring.GossipConsumer {
	return wiring.GossipConsumer{
		Receive: b.receive, Digest: b.digest.Load, Drain: func(context.Context) {},
		Compare: func(member, digest uint64) {
			if digest != b.digest.Load() {
				b.differs.Store(member + 1)
			}
		},
		Answer: func(ctx context.Context, _ string, request []byte) ([]byte, error) {
			b.receive(request, false)
			switch string(request) {
			case "fail":
				return nil, errors.New("no space")
			case "hang":
				<-ctx.Done()
				b.receive([]byte("canceled"), false)
				return nil, ctx.Err()
			}
			return request, nil
		},
	}
}

func attach(t testing.TB, n *Node) *mailbag {
	t.Helper()
	b := &mailbag{}
	if _, err := n.port.Attach(b.consumer()); err != nil {
		t.Fatal(err)
	}
	return b
}

func receiving(receive func()) wiring.GossipConsumer {
	c := new(mailbag).consumer()
	c.Receive = func([]byte, bool) { receive() }
	return c
}

func TestAttach(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2")
		a, b := nodes[0], nodes[1]
		if err := a.port.Write(testContext(t), "node2", []byte("too early")); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "it is ignored and counted", func() bool { return b.Stats().InboundIgnored > 0 })
		entered, leave := make(chan struct{}, 8), make(chan struct{})
		detach, err := b.port.Attach(receiving(func() { entered <- struct{}{}; <-leave }))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := b.port.Attach(receiving(func() {})); !errors.Is(err, ErrAttached) {
			t.Errorf("second consumer: got %v, want ErrAttached", err)
		}
		if err := a.port.Write(testContext(t), "node2", []byte("x")); err != nil {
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
		detach, err = b.port.Attach(bag.consumer())
		if err != nil {
			t.Fatal(err)
		}
		if err := a.port.Write(testContext(t), "node2", []byte("again")); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "the next consumer gets it", func() bool { return slices.Contains(bag.got(), "again") })
		_ = b.Close()
		detach()
		if _, err := b.port.Attach(receiving(func() {})); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed", err)
		}
	})
}

func TestInboxIsBounded(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		entered, leave := make(chan struct{}, inboxMessages+1), make(chan struct{})
		if _, err := n.port.Attach(receiving(func() { entered <- struct{}{}; <-leave })); err != nil {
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
		c := &consumer{GossipConsumer: new(mailbag).consumer(), detach: func() {}}
		n.port.consumer.Store(c)
		n.port.deliver(make([]byte, inboxBytes+1), false)
		n.port.deliver(make([]byte, 1), false)
		m, _ := c.next(t.Context())
		if size := len(m.payload); size != inboxBytes+1 || c.bytes != 0 || n.Stats().InboundDropped != 1 {
			t.Errorf("got a payload of %d bytes with %d still counted, want %d with 0 and one dropped message", size, c.bytes, inboxBytes+1)
		}
	})
}

func TestReceiveMalformed(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		bad := [][]byte{nil, {1}, {1, 1}, {2, 1, 0}, {1, 99, 0}, {1, wire.MsgQueryWithRecord, 1}, {1, wire.MsgGoodbye, 1}, wire.UserMsg(wire.MsgGoodbye, make([]byte, 8+valid.MaxName+1))}
		for _, b := range bad {
			n.handleMsg(b)
		}
		if got := n.Stats().Malformed; got != uint64(len(bad)) {
			t.Errorf("got Malformed %d, want %d", got, len(bad))
		}
	})
}

// The peer reads nothing, and memberlist sets no write deadline.
func TestWriteToStalledPeerCanBeInterrupted(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "node1")
		mute := muteListener(t)
		h, err := seeds.ParseHostPort(mute, -1)
		if err != nil {
			t.Fatal(err)
		}
		peer := aliveOf(t, &wirefmt.Metadata{Name: "mute", Instance: 7, Epoch: 1})
		peer.Port = uint16(h.Port)
		must(t, deliverAlive(a, peer))
		cause := errors.New("enough")
		ctx, cancel := context.WithTimeoutCause(context.Background(), 50*time.Millisecond, cause)
		defer cancel()
		if err := a.port.Write(ctx, "mute", make([]byte, 16<<20)); !errors.Is(err, cause) {
			t.Errorf("after the deadline: got %v, want the context's cause", err)
		}
		// If a Write returned once the socket had its payload, the next payload could overtake it.
		if err := a.port.Write(t.Context(), "mute", []byte("small")); err == nil {
			t.Error("a Write succeeded before the peer had read it")
		}
		time.AfterFunc(50*time.Millisecond, func() { _ = a.Close() })
		if err := a.port.Write(context.Background(), "mute", make([]byte, 16<<20)); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed", err)
		}
	})
}
