package sp_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// slowBody is a message size that fills the socket buffers quickly.
const slowBody = 60_000

// slowSubscriber returns a publisher, the connection of a subscriber that does not read, and a function that
// publishes one message and checks that a second subscriber receives it.
func slowSubscriber(t *testing.T, cfg sp.Config) (pub *sp.Publisher, bad net.Conn, send func()) {
	t.Helper()
	pub = opened(t, sp.NewPublisher, cfg)
	good := opened(t, sp.NewSubscriber, sp.Config{})
	good.Subscribe("")
	bad = dialRaw(t, join(t, pub, good), protoSub)
	must(t, pub.WaitConnected(within(t, soon), 2))
	body := make([]byte, slowBody)
	sent := 0
	return pub, bad, func() {
		t.Helper()
		copy(body, fmt.Sprintf("%10d", sent))
		must(t, pub.Send(body))
		if m, err := good.Recv(within(t, soon)); err != nil || !bytes.Equal(m.Body, body) {
			t.Fatalf("message %d: got %.10q, %v, want the published body", sent, m.Body, err)
		}
		sent++
	}
}

// Messages for a subscriber that does not read are skipped and counted. The publisher and the other subscribers are
// unaffected.
func TestSlowSubscriber(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const queue = 256 << 10
		pub, bad, send := slowSubscriber(t, sp.Config{QueueBytes: queue, StallTimeout: time.Hour})
		testwait.For(t, "over 100 messages are skipped", func() bool {
			for range 100 {
				send()
			}
			return pub.Stats().Skipped > 100
		})
		skipped := uint64(0)
		for _, p := range pub.Peers() {
			if p.QueuedBytes > queue+slowBody { // plus one message being written
				t.Errorf("%d bytes are queued, want at most %d", p.QueuedBytes, queue+slowBody)
			}
			if p.Remote.String() != bad.LocalAddr().String() && p.Skipped > 0 {
				t.Error("messages for the reading subscriber were skipped")
			}
			skipped += p.Skipped
		}
		if st := pub.Stats(); st.Skipped != skipped || st.Pipes != 2 {
			t.Errorf("peers report %d skipped, stats = %+v, want the same Skipped and Pipes 2", skipped, st)
		}
	})
}

func TestStalledSubscriberIsDisconnected(t *testing.T) {
	simulate(t, func(t *testing.T) {
		pub, _, send := slowSubscriber(t, sp.Config{QueueBytes: 256 << 10, StallTimeout: time.Second})
		// The test keeps sending, because the socket buffers might absorb any fixed amount.
		testwait.For(t, "it is disconnected", func() bool {
			send()
			return pub.Stats().SendLost > 0
		})
		if st := pub.Stats(); st.Stall != 1 || st.Unheard != 0 {
			t.Errorf("stats = %+v, want Stall 1 and Unheard 0", st)
		}
	})
}

func TestPublishedBodyIsReusableAfterSend(t *testing.T) {
	pub := opened(t, sp.NewPublisher, sp.Config{})
	subs := make([]*sp.Subscriber, 3)
	for i := range subs {
		subs[i] = opened(t, sp.NewSubscriber, sp.Config{})
		subs[i].Subscribe("")
	}
	join(t, pub, subs[0], subs[1], subs[2])
	sizes := []int{0, 1, 100, 16 << 10, 16<<10 + 1, 100_000, 1 << 20}
	for i, size := range sizes {
		body := bytes.Repeat([]byte{byte(i)}, size)
		must(t, pub.Send(body[:size/2], body[size/2:]))
		clear(body)
	}
	for _, sub := range subs {
		for i, size := range sizes {
			if m, err := sub.Recv(within(t, soon)); err != nil || !bytes.Equal(m.Body, bytes.Repeat([]byte{byte(i)}, size)) {
				t.Errorf("message %d: got %d bytes, %v, want the original %d bytes", i, len(m.Body), err, size)
			}
		}
	}
}

func TestPublishErrors(t *testing.T) {
	pub := opened(t, sp.NewPublisher, sp.Config{MaxMessage: 1000})
	must(t, pub.Send([]byte("nobody hears it")))
	if st := pub.Stats(); st.Unheard != 1 {
		t.Errorf("stats = %+v, want Unheard 1", st)
	}
	if err := pub.Send(make([]byte, 600), make([]byte, 401)); !errors.Is(err, sp.ErrTooLarge) || !errors.Is(err, sp.ErrNotSent) {
		t.Error(err)
	}
	_ = pub.Close()
	if err := pub.Send(nil); !errors.Is(err, sp.ErrClosed) || !errors.Is(err, sp.ErrNotSent) {
		t.Error(err)
	}
}

// Shutdown flushes queued messages, or reports those that it could not write.
func TestPublisherShutdown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		pub := opened(t, sp.NewPublisher, sp.Config{})
		sub := opened(t, sp.NewSubscriber, sp.Config{})
		sub.Subscribe("")
		join(t, pub, sub)
		const n = 2000
		for i := range n {
			must(t, pub.Send(fmt.Appendf(nil, "%d", i)))
		}
		must(t, pub.Shutdown(within(t, soon)))
		for i := range n {
			recv(t, sub, fmt.Sprint(i))
		}

		pub = opened(t, sp.NewPublisher, sp.Config{QueueBytes: 1 << 20})
		dialRaw(t, join(t, pub), protoSub)
		must(t, pub.WaitConnected(within(t, soon), 1))
		jam(t, pub, func() { must(t, pub.Send(make([]byte, 100_000))) })
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
		defer cancel()
		err := pub.Shutdown(ctx)
		d, ok := errors.AsType[*sp.DrainError](err)
		if !ok || d.Messages == 0 || d.Bytes != d.Messages*100_000 || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		_ = pub.Close()
		if st := pub.Stats(); st.SendLost != d.Messages {
			t.Errorf("Shutdown = %v, stats = %+v, want SendLost to match", err, st)
		}
	})
}

// A message that was written does not count as lost, even if Shutdown is cancelled before the peer closes.
func TestCancelledPublisherShutdownReportsNoLossOfWrittenMessages(t *testing.T) {
	pub := opened(t, sp.NewPublisher, sp.Config{})
	c := dialRaw(t, join(t, pub), protoSub)
	must(t, pub.WaitConnected(within(t, soon), 1))
	must(t, pub.Send([]byte("written")))
	if b, err := c.recv(); err != nil || string(b) != "written" {
		t.Fatalf("got %q, %v, want \"written\"", b, err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	err := pub.Shutdown(ctx)
	if _, lost := errors.AsType[*sp.DrainError](err); lost || !errors.Is(err, context.Canceled) || strings.Contains(err.Error(), "handled") {
		t.Error(err)
	}
}

// jam sends until the socket buffers and the queue of the only peer are full.
func jam(t *testing.T, s interface{ Peers() []sp.PeerInfo }, send func()) {
	t.Helper()
	last, same := 0, 0
	testwait.For(t, "the queue stops draining", func() bool {
		send()
		time.Sleep(10 * time.Millisecond)
		// The queue size can also repeat once or twice if the writer has not run, or has written one message per
		// send.
		queued := s.Peers()[0].QueuedBytes
		if same++; queued == 0 || queued != last {
			last, same = queued, 0
		}
		return same == 8
	})
}

// Subscriptions are a set of prefixes.
func TestSubscriptions(t *testing.T) {
	pub := opened(t, sp.NewPublisher, sp.Config{})
	sub := opened(t, sp.NewSubscriber, sp.Config{})
	join(t, pub, sub)
	all := []string{"", "a", "ab", "abc", "b", "end"}
	for _, tt := range []struct {
		change func()
		want   []string
	}{
		{func() {}, nil},
		{func() { sub.Subscribe("ab"); sub.Subscribe("ab") }, []string{"ab", "abc"}},
		{func() { sub.Subscribe("b"); sub.Subscribe("abc") }, []string{"ab", "abc", "b"}},
		{func() { sub.Unsubscribe("ab"); sub.Unsubscribe("nothing") }, []string{"abc", "b"}},
		{func() { sub.Subscribe("") }, []string{"", "a", "ab", "abc", "b"}},
	} {
		tt.change()
		sub.Subscribe("end")
		for _, m := range all {
			must(t, pub.Send([]byte(m)))
		}
		for _, m := range append(slices.Clone(tt.want), "end") {
			recv(t, sub, m)
		}
	}
	if st := sub.Stats(); st.Filtered != 5+3+2+3 {
		t.Errorf("stats = %+v, want Filtered 13", st)
	}

	for _, m := range []string{"gone", "stays"} {
		must(t, pub.Send([]byte(m)))
	}
	testwait.For(t, "they have come", func() bool { return sub.Stats().MessagesIn == 5*6+2 })
	sub.Subscribe("s")
	sub.Unsubscribe("")
	recv(t, sub, "stays")
}

func TestSubscribeByName(t *testing.T) {
	dir := newDirectory("here")
	pub := opened(t, sp.NewPublisher, sp.Config{})
	_, err := pub.Offer(dir, "prices")
	must(t, err)
	for _, topics := range [][]string{nil, {"oil", "gold"}} {
		sub, err := sp.Subscribe(dir, "prices", quiet(sp.Config{}), topics...)
		must(t, err)
		must(t, sub.WaitConnected(within(t, soon), 1))
		testwait.For(t, "the publisher has it", func() bool { return len(pub.Peers()) == 1 })
		must(t, pub.Send([]byte("tin 3")))
		must(t, pub.Send([]byte("gold 12")))
		if topics == nil {
			recv(t, sub, "tin 3")
		}
		recv(t, sub, "gold 12")
		_ = sub.Close()
		testwait.For(t, "it is gone", func() bool { return len(pub.Peers()) == 0 })
	}
	if _, err := sp.Subscribe(dir, "no such/name", quiet(sp.Config{})); err == nil {
		t.Error("Subscribe accepted an invalid name")
	}
}

// A subscriber that does not call Recv stops reading, so its memory is bounded. Close counts the unread messages as
// dropped.
func TestFloodedSubscriber(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const queue = 300_000
		sub := opened(t, sp.NewSubscriber, sp.Config{QueueBytes: queue, TotalBytes: 2 * queue})
		sub.Subscribe("")
		url := join(t, sub)
		before := heap()
		stopped := make(chan struct{})
		var written atomic.Int64
		for range 3 {
			c := dialRaw(t, url, protoPub)
			go func() {
				defer func() { stopped <- struct{}{} }()
				small := bytes.Repeat(frame([]byte("small")), 1000)
				for {
					n, err := c.Write(small)
					if err != nil {
						return
					}
					written.Add(int64(n))
				}
			}()
		}
		last := int64(0)
		testwait.For(t, "nothing more is read", func() bool {
			n := written.Load()
			still := n > 0 && n == last
			last = n
			time.Sleep(50 * time.Millisecond)
			return still
		})
		if grown := heap() - before; grown > 8<<20 {
			t.Errorf("the heap grew by %d bytes", grown)
		}
		_ = sub.Close()
		for range 3 {
			testwait.Receive(t, "the flood ends", stopped)
		}
		if st := sub.Stats(); st.Dropped < 2*queue/300 || st.Dropped != st.MessagesIn {
			t.Errorf("stats = %+v, want Dropped equal to MessagesIn and at least %d", st, 2*queue/300)
		}
	})
}

func TestSubscriberKeepsOrderOverReconnects(t *testing.T) {
	t.Parallel()
	l := listenRaw(t)
	sub := opened(t, sp.NewSubscriber, sp.Config{})
	sub.Subscribe("")
	must(t, sub.Dial(l.url()))
	for i := range 3 {
		c := l.accept(protoPub)
		c.send(append(frame(fmt.Append(nil, 2*i)), frame(fmt.Append(nil, 2*i+1))...))
		_ = c.Close()
	}
	testwait.For(t, "all have come", func() bool { return sub.Stats().MessagesIn == 6 })
	for i := range 6 {
		recv(t, sub, fmt.Sprint(i))
	}
}
