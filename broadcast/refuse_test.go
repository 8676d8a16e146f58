package broadcast

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestMalformedMessagesAreRefusedAndCounted(t *testing.T) {
	good := wirefmt.Envelope{Kind: codec.KindGossip, ID: wirefmt.NewID(7, 1), From: "x", Topic: "t", Body: []byte("b")}
	with := func(change func(*wirefmt.Envelope)) []byte {
		env := good
		change(&env)
		return encode(t, env)
	}
	tests := map[string][]byte{
		"empty":          {},
		"noise":          []byte("GET / HTTP/1.1"),
		"trailing":       append(with(func(*wirefmt.Envelope) {}), 0),
		"body too large": with(func(e *wirefmt.Envelope) { e.Body = make([]byte, 1025) }),
		"broadcast too large": with(func(e *wirefmt.Envelope) {
			e.Kind, e.Body = codec.KindBroadcast, make([]byte, DefaultMaxMessage+1)
		}),
		"reserved topic": with(func(e *wirefmt.Envelope) { e.Topic = "$sys" }),
		"for one node":   with(func(e *wirefmt.Envelope) { e.To = "a" }),
		"with deadline":  with(func(e *wirefmt.Envelope) { e.Timeout = time.Second }),
		"instance":       with(func(e *wirefmt.Envelope) { e.ToInstance = 3 }),
		"a request":      with(func(e *wirefmt.Envelope) { e.Kind, e.To = codec.KindRequest, "a" }),
	}
	for name, payload := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNetwork(t)
				a := n.add("a", nil, Config{})
				a.post(payload)
				synctest.Wait()
				if s := a.all.Stats(); s.Malformed != 1 || s.Handled != 0 || s.GossipReceived != 0 || s.ReliableReceived != 0 {
					t.Errorf("got stats %+v, want Malformed 1 and nothing received", s)
				}
				if a.snapshot().toLeaves != 0 {
					t.Error("a malformed message was forwarded")
				}
			})
		})
	}
}

// A node with a mailbox accepts reliable broadcasts only through it, because a message that arrives by gossip cannot
// be acknowledged.
func TestReliableByGossip(t *testing.T) {
	for _, mailbox := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			f := newNetwork(t).member("a")
			f.mailbox = mailbox // Reserve succeeds even without a mailbox
			f.open(f.got, Config{})
			f.post(broadcastFrom(t, "x", 7, 1, "b"))
			synctest.Wait()
			var malformed, handled uint64 = 0, 1
			if mailbox {
				malformed, handled = 1, 0
			}
			if s := f.all.Stats(); s.Malformed != malformed || s.Handled != handled || s.ReliableReceived != handled {
				t.Errorf("mailbox %v: got stats %+v, want %d malformed and %d handled", mailbox, s, malformed, handled)
			}
		})
	}
}

// When the handler falls behind, best-effort messages are dropped and counted, but still forwarded.
func TestGossipOverflow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		release := make(chan struct{})
		a := n.add("a", HandlerFunc(func(context.Context, Message) error { <-release; return nil }), Config{})
		const sent = maxQueued + 10 // one of them is in the handler
		a.post(gossipFrom(t, "x", 7, 1, "first"))
		synctest.Wait()
		for i := range sent - 1 {
			a.post(gossipFrom(t, fmt.Sprint("x", i%5), 7, uint64(i+2), "m"))
		}
		synctest.Wait()
		s := a.all.Stats()
		if s.QueueMessages != maxQueued || s.Dropped != sent-1-maxQueued || a.snapshot().toLeaves != sent {
			t.Errorf("got stats %+v, want a full queue, the rest dropped and all forwarded", s)
		}
		close(release)
		synctest.Wait()
		if s := a.all.Stats(); s.QueueMessages != 0 || s.QueueBytes != 0 || s.Handled != maxQueued+1 {
			t.Errorf("got stats %+v, want an empty queue and %d handled", s, maxQueued+1)
		}
	})
}

// A Broadcaster without a handler still keeps messages for other nodes.
func TestNilHandlerRelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.partitioned = func(a, b string) bool { return a != "b" && b != "b" }
		a, c := n.add("a", nil, Config{}), n.add("c", nil, Config{})
		b := n.member("b")
		b.open(nil, Config{})
		if err := a.all.BestEffort("t", []byte("hello")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if got := c.got.bodies(); !slices.Equal(got, []string{"hello"}) {
			t.Errorf("c got %q, want hello", got)
		}
		if s := b.all.Stats(); s.RecentMessages != 1 || s.Dropped != 0 || s.Handled != 0 {
			t.Errorf("got stats %+v, want RecentMessages 1 and nothing dropped or handled", s)
		}
	})
}
