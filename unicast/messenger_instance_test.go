package unicast_test

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast"
)

func TestSecondListenCannotTakeOverEndpoints(t *testing.T) {
	w := newWorld()
	dir := w.node("node2")
	first := listen(t, dir, named("first"), unicast.Config{})
	if second, err := unicast.ListenOn(dir, echo, unicast.Config{}); err == nil {
		second.Close()
		t.Fatal("a second Listen with a handler succeeded")
	}
	listen(t, dir, nil, unicast.Config{}).Close()
	m := w.listen(t, "node1", nil, unicast.Config{})
	if reply, err := m.Request(within(t), "node2", "", nil); string(reply) != "first" {
		t.Errorf("got %q, %v; want first", reply, err)
	}
	first.Close()
	listen(t, dir, echo, unicast.Config{})
}

func TestSendOnlyMessengerCoexistsWithAnother(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", echo, unicast.Config{})
		dir := w.node("node1")
		first := listen(t, dir, echo, unicast.Config{})
		time.Sleep(time.Second)
		second := listen(t, dir, nil, unicast.Config{})
		for _, m := range []*unicast.Messenger{first, second, first} {
			if err := m.Send(within(t), "node2", "", nil); err != nil {
				t.Error(err)
			}
		}
	})
}

// Calls to other nodes must not push a message out of its receiver's deduplication window.
func TestRetryAfterManyCallsToOthers(t *testing.T) {
	w := newWorld()
	came := make(chan unicast.Message, 3)
	w.listen(t, "node2", noted(came), unicast.Config{})
	w.listen(t, "node3", noted(came), unicast.Config{})
	m := w.listen(t, "node1", echo, unicast.Config{})
	send := func(node string) codec.ID {
		if err := m.Send(within(t), node, "", nil); err != nil {
			t.Fatal(err)
		}
		return (<-came).ID
	}
	first, other := send("node2"), send("node3")
	for range 1<<15 + 128 {
		m.Ping(t.Context(), "node1")
	}
	if next := send("node2"); next.Seq() != first.Seq()+1 || other == first || other == next {
		t.Errorf("got IDs %v and %v for one node and %v for the other, want consecutive IDs per node and all distinct", first, next, other)
	}
	again := wirefmt.Envelope{Kind: codec.KindSend, ID: first, From: "node1", To: "node2", Extras: wirefmt.Extras{Resent: true}}
	if s := rawRequest(t, w.url("node2", unicast.ServiceRep), &again).Status; s != wirefmt.StatusOK || len(came) > 0 {
		t.Errorf("the retry got status %v and was handled %d more times, want StatusOK and 0", s, len(came))
	}
}

func TestUndeliveredAttemptGetsANewID(t *testing.T) {
	w := newWorld()
	ids := make(chan codec.ID, 2)
	w.fakeReplier(t, "node2", func(env wirefmt.Envelope) []byte {
		reply := wirefmt.Reply{ID: env.ID}
		if env.Kind == codec.KindSend {
			if ids <- env.ID; len(ids) == 1 {
				reply.Status = wirefmt.StatusClosing
			}
		}
		return encoded(&reply)
	})
	if err := w.listen(t, "node1", nil, unicast.Config{}).Send(within(t), "node2", "", nil); err != nil {
		t.Fatal(err)
	}
	if first, second := <-ids, <-ids; second.Seq() <= first.Seq() {
		t.Errorf("got IDs %v and then %v, want a higher second one", first, second)
	}
}

// A duplicate that was in transit while the node replaced its Messenger is not handled again.
func TestDuplicateForEarlierMessengerIsNotHandled(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		dir := w.node("node2")
		var h tally
		env := wirefmt.Envelope{Kind: codec.KindSend, ID: wirefmt.NewID(7, 1), From: "node1", To: "node2"}
		for range 2 {
			m := listen(t, dir, &h, unicast.Config{})
			time.Sleep(time.Second)
			rawRequest(t, w.url("node2", unicast.ServiceRep), &env)
			m.Close()
			env.Extras = wirefmt.Extras{Resent: true, Age: 10 * time.Millisecond}
		}
		if h.of("") != 1 {
			t.Errorf("handled %d times, want 1", h.of(""))
		}
	})
}
