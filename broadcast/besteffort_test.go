package broadcast

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestBestEffortRefuses(t *testing.T) {
	budget := errors.New("gossip budget spent")
	tests := []struct {
		name   string
		topic  string
		body   []byte
		cfg    Config
		budget error
		closed bool
		check  func(error) bool
	}{
		{name: "body", topic: "t", body: make([]byte, 1025), check: limit("body", 1025, 1024)},
		{name: "configured", topic: "t", body: make([]byte, 101), cfg: Config{MaxGossip: 100}, check: limit("body", 101, 100)},
		{name: "topic", topic: strings.Repeat("t", 256), check: limit("topic", 256, 255)},
		{name: "reserved", topic: "$broadcast", check: is(ErrReservedTopic)},
		{name: "budget", topic: "t", budget: budget, check: is(budget)},
		{name: "closed", topic: "t", closed: true, check: is(ErrClosed, net.ErrClosed)},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			n := newNetwork(t)
			a := n.add("a", nil, tt.cfg)
			a.admitErr = tt.budget
			if tt.closed {
				a.all.Close()
			}
			err := a.all.BestEffort(tt.topic, tt.body)
			if err == nil || !tt.check(err) || !strings.HasPrefix(err.Error(), "broadcast: best effort: ") {
				t.Errorf("got %v, want this case's error with the prefix \"broadcast: best effort: \"", err)
			}
			if a.snapshot().admitted != 0 {
				t.Error("the refused message has used a number")
			}
			s := a.all.Stats()
			if s.GossipRefused != 1 || s.GossipSent != 0 || s.RecentMessages != 0 {
				t.Errorf("got stats %+v, want GossipRefused 1 and nothing sent or retained", s)
			}
		})
	}
}

func limit(what string, size, limit int) func(error) bool {
	return func(err error) bool {
		var l *codec.LimitError
		return errors.As(err, &l) && *l == codec.LimitError{What: what, Size: size, Limit: limit}
	}
}

func is(targets ...error) func(error) bool {
	return func(err error) bool {
		return !slices.ContainsFunc(targets, func(target error) bool { return !errors.Is(err, target) })
	}
}

// The largest allowed message is delivered, and the caller may reuse its buffer immediately.
func TestBestEffortLargest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, b := n.add(strings.Repeat("a", 63), nil, Config{}), n.add("b", nil, Config{})
		body := []byte(strings.Repeat("x", 1024))
		if err := a.all.BestEffort(strings.Repeat("t", 255), body); err != nil {
			t.Fatal(err)
		}
		clear(body)
		synctest.Wait()
		if got := b.got.bodies(); len(got) != 1 || got[0] != strings.Repeat("x", 1024) {
			t.Errorf("got %q, want one message of 1024 x", got)
		}
	})
}

// A handler may modify the body without affecting what other nodes receive.
func TestHandlerOwnsTheBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.partitioned = func(a, b string) bool { return a != "b" && b != "b" } // a - b - c
		spoil := HandlerFunc(func(_ context.Context, m Message) error { clear(m.Body); return nil })
		a, c := n.add("a", nil, Config{}), n.add("c", nil, Config{})
		n.add("b", spoil, Config{})
		_ = a.all.BestEffort("t", []byte("kept"))
		time.Sleep(time.Second)
		if got := c.got.bodies(); !slices.Equal(got, []string{"kept"}) {
			t.Errorf("got %q, want kept", got)
		}
	})
}

func gossipFrom(t testing.TB, from string, instance, seq uint64, body string) []byte {
	return encode(t, wirefmt.Envelope{Kind: codec.KindGossip, ID: wirefmt.NewID(instance, seq), From: from, Topic: "t", Body: []byte(body)})
}

func encode(t testing.TB, env wirefmt.Envelope) []byte {
	t.Helper()
	payload, err := env.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	return payload
}

func TestOwnMessagesAreNotHandledEvenAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a := n.add("a", nil, Config{})
		a.post(gossipFrom(t, "a", a.instance, 1, "mine"))
		a.post(gossipFrom(t, "a", a.instance+1, 1, "mine, before I restarted"))
		synctest.Wait()
		if got := a.got.bodies(); got != nil {
			t.Errorf("got %q, want nothing", got)
		}
		if got := a.snapshot().toLeaves; got != 2 {
			t.Errorf("forwarded %d messages to the leaves, want 2", got)
		}
	})
}
