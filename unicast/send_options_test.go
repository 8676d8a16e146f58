package unicast_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

func TestMessagesWithSameKeyAreHandledOnce(t *testing.T) {
	w := newWorld()
	h := newBlock()
	var fail atomic.Bool
	there := on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		switch {
		case m.Topic == "refuse" && fail.Load():
			return nil, unicast.ErrBusy
		case m.Topic == "fail":
			h.arrived <- m
			return nil, errors.New("out of paper")
		}
		return h.Handle(ctx, m)
	})
	w.listen(t, "node2", unicast.Borrow(there), unicast.Config{})
	m := w.listen(t, "node1", there, unicast.Config{})
	other := w.listen(t, "node3", nil, unicast.Config{})
	for _, node := range []string{"node2", "node1"} {
		// While the first message is being handled, the others wait for its reply.
		const n = 10
		replies := make(chan string, n)
		for range n {
			go func() {
				reply, err := m.Request(within(t), node, "topic", []byte("body"), unicast.Key("a"))
				if err != nil {
					t.Error(err)
				}
				replies <- string(reply)
			}()
		}
		first := testwait.Receive(t, "one arrives", h.arrived)
		want := string(first.Body)
		h.release <- struct{}{}
		for range n {
			if reply := testwait.Receive(t, "reply", replies); reply != want {
				t.Errorf("%s: reply %q, want %q", node, reply, want)
			}
		}
		if reply, err := m.Request(within(t), node, "topic", []byte("body"), unicast.Key("a")); err != nil || string(reply) != want {
			t.Errorf("%s: later request: got %q, %v; want %q", node, reply, err, want)
		}
		if len(h.arrived) > 0 {
			t.Errorf("%s: a second message with the same key was handled", node)
		}
		// A handler error is remembered too.
		for range 2 {
			wantFailure(t, m.Send(within(t), node, "fail", nil, unicast.Key("b")), unicast.HandlerFailed)
		}
		testwait.Receive(t, "it failed", h.arrived)
		if len(h.arrived) > 0 {
			t.Errorf("%s: the failing handler ran twice", node)
		}
		// A refused message does not count as handled.
		fail.Store(true)
		wantFailure(t, m.Send(within(t), node, "refuse", nil, unicast.Key("c")), unicast.NotDelivered, unicast.ErrBusy)
		fail.Store(false)
		result := make(chan error, 1)
		go func() { result <- m.Send(within(t), node, "refuse", nil, unicast.Key("c")) }()
		testwait.Receive(t, "now it is handled", h.arrived)
		h.release <- struct{}{}
		if err := testwait.Receive(t, "answer", result); err != nil {
			t.Error(err)
		}
	}
	result := make(chan error, 1)
	go func() { result <- other.Send(within(t), "node2", "", nil, unicast.Key("a")) }()
	testwait.Receive(t, "another sender's key is another key", h.arrived)
	h.release <- struct{}{}
	if err := testwait.Receive(t, "answer", result); err != nil {
		t.Error(err)
	}
	for _, key := range []string{"", strings.Repeat("k", 65), "a\n"} {
		err := m.Send(within(t), "node2", "", nil, unicast.Key(key))
		wantFailure(t, err, unicast.NotDelivered)
		if _, ok := errors.AsType[*codec.NameError](err); !ok {
			t.Errorf("key %q: got %v, want a NameError", key, err)
		}
	}
}

// Keys are ignored on reserved topics. The policy does not apply there, so a node that may send nothing could
// otherwise make the receiver store keys.
func TestNoKeysOnReservedTopics(t *testing.T) {
	w := newWorld()
	there := w.listen(t, "node2", noListener, unicast.Config{})
	var handled atomic.Int32
	if err := friend.Of(there).Reserve("$sys", func(context.Context, string, []byte) ([]byte, error) {
		handled.Add(1)
		return nil, nil
	}); err != nil {
		t.Fatal(err)
	}
	conn, err := sp.DialRequestConn(within(t), w.url("node2", unicast.ServiceRep), spConfig(t, sp.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for i := range int32(2) {
		env := wirefmt.Envelope{Kind: codec.KindSend, ID: wirefmt.NewID(7, uint64(i+1)), From: "x", To: "node2", Topic: "$sys", Timeout: waitLimit}
		env.Extras.Key = "k"
		b, err := env.Append(nil)
		if err == nil {
			_, err = conn.Request(within(t), b)
		}
		if err != nil || handled.Load() != i+1 {
			t.Errorf("got %d handled, %v; want %d, nil", handled.Load(), err, i+1)
		}
	}
}

// shortTTL is just long enough for a message to reach its receiver.
const shortTTL = time.Second

// A message expires wherever it is waiting.
func TestTTL(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		inbox := unicast.NewInbox(0, 0)
		there := w.listen(t, "node2", inbox, unicast.Config{})
		m := w.listen(t, "node1", unicast.NewInbox(0, 0), unicast.Config{})
		send := func(node string, d time.Duration) error {
			return m.Send(within(t), node, "", nil, unicast.TTL(d))
		}
		for _, node := range []string{"node2", "node1"} {
			for _, d := range []time.Duration{0, -time.Second} {
				wantFailure(t, send(node, d), unicast.NotDelivered, unicast.ErrExpired)
			}
		}
		if _, err := m.Ping(within(t), "node2"); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(send("node2", shortTTL), send("node2", time.Hour)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(shortTTL)
		got, err := inbox.Recv(within(t))
		if left := time.Until(got.Expires); err != nil || left < 50*time.Minute || left > time.Hour || inbox.Expired() != 1 || inbox.Len() != 0 {
			t.Errorf("got %+v, %v with %d expired and %d left; want the one-hour message, 1 and 0", got, err, inbox.Expired(), inbox.Len())
		}
		there.Close()
		for name, goes := range map[string]func(*nodeState){
			"gone":       func(p *nodeState) { p.err = goneNow(errLeft) },
			"turns away": func(p *nodeState) { p.err = nil },
		} {
			w.change("node2", func(p *nodeState) {
				p.services[unicast.ServiceRep] = w.nodes["node1"].services[unicast.ServiceRep]
				goes(p)
			})
			start := time.Now()
			wantFailure(t, send("node2", 30*time.Millisecond), unicast.NotDelivered, unicast.ErrExpired)
			if d := time.Since(start); d < 30*time.Millisecond {
				t.Errorf("%s: expired after %v, want at least 30ms", name, d)
			}
		}
	})
}

// With Accepted, Send returns before the handler runs, and every accepted message reaches the handler.
func TestAccepted(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		cfg := unicast.Config{QueueBytes: 16 << 10}
		mux := unicast.NewMux()
		inbox := unicast.NewInbox(1, 0)
		if err := errors.Join(mux.Route("order", h), mux.Route("inbox", inbox), mux.Route("exit", on(func(context.Context, unicast.Message) ([]byte, error) {
			runtime.Goexit()
			return nil, nil
		}))); err != nil {
			t.Fatal(err)
		}
		there := w.listen(t, "node2", mux, cfg)
		m := w.listen(t, "node1", mux, cfg)
		send := func(node, topic string, size int) error {
			return m.Send(within(t), node, topic, make([]byte, size), unicast.Accepted)
		}
		for _, node := range []string{"node2", "node1"} {
			for _, topic := range []string{"exit", "order"} { // the first handler calls Goexit
				if err := send(node, topic, 0); err != nil {
					t.Fatal(err)
				}
			}
			testwait.Receive(t, "the first is at the handler", h.arrived)
			n := 0
			for err := error(nil); err == nil; n++ {
				if err = send(node, "order", 1000+n); err != nil {
					wantFailure(t, err, unicast.NotDelivered, unicast.ErrBusy)
				}
			}
			if n < 5 || n > 16 {
				t.Errorf("%s: %d messages were accepted, want 5 to 16", node, n)
			}
			for i := range n - 1 {
				h.release <- struct{}{}
				if msg := testwait.Receive(t, "the next one", h.arrived); len(msg.Body) != 1000+i {
					t.Errorf("%s: got message %d, want %d", node, len(msg.Body)-1000, i)
				}
			}
			h.release <- struct{}{}
			wantFailure(t, send(node, "nobody", 0), unicast.NotDelivered, unicast.ErrNoListener)
			_, err := m.Request(within(t), node, "order", nil, unicast.Accepted)
			wantFailure(t, err, unicast.NotDelivered)
			// An Inbox is already a queue, so its own limit applies.
			if err := send(node, "inbox", 1); err != nil {
				t.Error(err)
			}
			wantFailure(t, send(node, "inbox", 2), unicast.NotDelivered, unicast.ErrBusy)
			if msg, err := inbox.Recv(within(t)); err != nil || len(msg.Body) != 1 {
				t.Errorf("got %+v, %v; want the first message", msg, err)
			}
		}
		// The TTL keeps running in the queue.
		for _, ttl := range []time.Duration{time.Hour, shortTTL, time.Hour} {
			if err := m.Send(within(t), "node2", "order", nil, unicast.Accepted, unicast.TTL(ttl)); err != nil {
				t.Error(err)
			}
		}
		testwait.Receive(t, "the first is at the handler", h.arrived)
		time.Sleep(shortTTL)
		h.release <- struct{}{}
		testwait.Receive(t, "the third is at the handler", h.arrived)
		if n := there.Stats().Send.Expired; n != 1 {
			t.Errorf("got %d expired messages, want 1", n)
		}
		// Shutdown waits for accepted messages.
		if err := send("node2", "order", 0); err != nil {
			t.Error(err)
		}
		var down sync.WaitGroup
		down.Go(func() {
			if err := there.Shutdown(within(t)); err != nil {
				t.Error(err)
			}
		})
		close(h.release)
		testwait.Receive(t, "the last is at the handler", h.arrived)
		down.Wait()
		if s := there.Stats(); s.AcceptedLost != 0 || s.Handling != 0 {
			t.Errorf("got stats %+v, want no accepted message lost and no running handler", s)
		}
	})
}

func TestCloseCountsLostAcceptedMessages(t *testing.T) {
	w := newWorld()
	h := newBlock()
	there := w.listen(t, "node2", h, unicast.Config{})
	m := w.listen(t, "node1", nil, unicast.Config{})
	for range 10 {
		if err := m.Send(within(t), "node2", "", nil, unicast.Accepted); err != nil {
			t.Fatal(err)
		}
	}
	testwait.Receive(t, "the first is at the handler", h.arrived)
	there.Close()
	if s := there.Stats(); s.AcceptedLost != 9 || s.Send.HandlerErrors != 1 {
		t.Errorf("got stats %+v, want AcceptedLost 9 and one handler error", s)
	}
}

// A message that waits for a connection or a slot fails as soon as its TTL expires.
func TestTTLWhileWaiting(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.addAddress("node2", "tcp://"+refusing)
		h := newBlock()
		w.listen(t, "node3", h, unicast.Config{})
		for _, relay := range []unicast.Relay{unicast.RelayOn, unicast.RelayOff} {
			m := w.listen(t, fmt.Sprint("from", relay), h, unicast.Config{Relay: relay, InFlight: 1})
			for _, node := range []string{"node3", fmt.Sprint("from", relay)} {
				go m.Send(within(t), node, "", nil)
				testwait.Receive(t, "the first is at the handler", h.arrived)
			}
			for _, node := range []string{"node2", "node3", fmt.Sprint("from", relay)} {
				ctx := within(t)
				err := m.Send(ctx, node, "", nil, unicast.TTL(shortTTL))
				wantFailure(t, err, unicast.NotDelivered, unicast.ErrExpired)
				if ctx.Err() != nil {
					t.Errorf("relay %v: the call to %s waited until its context expired", relay, node)
				}
			}
			h.release <- struct{}{}
			h.release <- struct{}{}
		}
	})
}

func TestTTLWhileWaitingForASlot(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		there := w.listen(t, "node2", unicast.Limit(1, h), unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{})
		first := make(chan error, 1)
		go func() { first <- m.Send(within(t), "node2", "", nil, unicast.TTL(shortTTL)) }()
		testwait.Receive(t, "the first is at the handler", h.arrived)
		for _, from := range []*unicast.Messenger{m, there} {
			wantFailure(t, from.Send(within(t), "node2", "", nil, unicast.TTL(shortTTL)), unicast.NotDelivered, unicast.ErrExpired)
		}
		h.release <- struct{}{}
		if err := <-first; err != nil {
			t.Errorf("the call whose handler started in time failed: %v", err)
		}
	})
}

func TestQueueTimeCountsAgainstTTLOfAcceptedMessage(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		w.listen(t, "node2", h, unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{})
		for range 2 {
			if err := m.Send(within(t), "node2", "", nil, unicast.Accepted, unicast.TTL(time.Hour)); err != nil {
				t.Fatal(err)
			}
		}
		latest := time.Now().Add(time.Hour)
		testwait.Receive(t, "the first", h.arrived)
		time.Sleep(shortTTL)
		h.release <- struct{}{}
		if msg := testwait.Receive(t, "the second", h.arrived); msg.Expires.After(latest.Add(shortTTL / 2)) {
			t.Errorf("it expires %v too late", msg.Expires.Sub(latest))
		}
		h.release <- struct{}{}
	})
}
