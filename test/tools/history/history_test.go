//go:build integration

package history_test

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/test/tools/history"
)

// fixture records a test history. It has two nodes, and a sender of each kind from node1 to node2.
type fixture struct {
	*history.Recorder
	node1, node2           *history.Node
	send, ask, push, quick *history.Sender // quick's messages may be handled more than once
	stream, outbox         *history.Sender
}

func newFixture(r *history.Recorder) *fixture {
	w := &fixture{Recorder: r, node1: r.Node("node1", 1), node2: r.Node("node2", 1)}
	sender := func(kind history.Kind, more ...func(*history.SenderConfig)) *history.Sender {
		cfg := history.SenderConfig{Name: string(kind), From: "node1", To: "node2", Kind: kind}
		for _, change := range more {
			change(&cfg)
		}
		return r.Sender(cfg)
	}
	w.send, w.ask = sender(history.Send), sender(history.Request)
	w.push = sender(history.Push, func(c *history.SenderConfig) { c.Sequence = history.Increasing })
	w.quick = sender(history.Send, func(c *history.SenderConfig) { c.Name, c.Repeats = "quick", true })
	w.stream = sender(history.Stream, func(c *history.SenderConfig) { c.Sequence = history.NoGaps })
	w.outbox = sender(history.Outbox, func(c *history.SenderConfig) { c.Sequence = history.NoGaps })
	return w
}

// tick advances time by more than the clock skew that the checker tolerates.
func tick() { time.Sleep(100 * time.Millisecond) }

// next starts a call, advances time, and returns the message and its encoding.
func next(s *history.Sender) (*history.Message, []byte) {
	m := s.Next(1, 50)
	tick()
	return m, m.Append(nil)
}

// deliver records one successful call: s sends a message, n handles it, and the call returns OK.
func (w *fixture) deliver(s *history.Sender, n *history.Node) {
	m, b := next(s)
	n.Handled(b)
	tick()
	s.Return(m, history.Return{Outcome: history.OK})
	tick()
}

// sendFor records consecutive calls from s for the duration d. Node n handles them; if n is nil, their outcome is
// unknown.
func (w *fixture) sendFor(s *history.Sender, d time.Duration, n *history.Node) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		if n != nil {
			w.deliver(s, n)
			continue
		}
		m, _ := next(s)
		tick()
		s.Return(m, history.Return{Outcome: history.Unknown})
	}
}

var errInjected = errors.New("injected failure")

// Each case records a history that violates either one promise or none. The checker must report exactly that violation,
// and must accept valid histories however unusual they are. Every case runs both in memory and through a log file.
func TestPromises(t *testing.T) {
	const none = history.Promise(-1)
	tests := []struct {
		name   string
		play   func(*fixture)
		broken history.Promise
		want   string // a substring of the expected violation
	}{
		{"valid calls", func(w *fixture) {
			a, ab := next(w.send)
			b, bb := next(w.send)
			c, _ := next(w.send)
			_, h, _ := w.node2.Handle(bb)
			w.node2.Handled(ab)
			h.Done(errInjected)
			w.send.Return(a, history.Return{Outcome: history.OK})
			w.send.Return(b, history.Return{Outcome: history.Failed, Err: errInjected})
			w.send.Return(c, history.Return{Outcome: history.Unknown, Ended: time.Now().Add(-time.Millisecond)})
			d, db := next(w.send)
			w.send.Return(d, history.Return{Outcome: history.Unknown})
			tick()
			w.node2.Handled(db)
		}, none, ""},
		{"valid request", func(w *fixture) {
			m, b := next(w.ask)
			got, _ := w.node2.Handled(b)
			w.ask.Return(m, history.Return{Outcome: history.OK, Reply: got.Reply("node2", 70).Append(nil)})
		}, none, ""},
		{"valid resend after a refusal", func(w *fixture) {
			m, _ := next(w.send)
			w.send.Return(m, history.Return{Outcome: history.Refused})
			again := w.send.Again(m, 2)
			tick()
			w.node2.Handled(again.Append(nil))
			w.send.Return(again, history.Return{Outcome: history.OK})
		}, none, ""},
		{"valid pushes", func(w *fixture) {
			_, a := next(w.push)
			b, bb := next(w.push)
			w.push.Returned(1, history.Accepted)
			w.push.Returned(2, history.Accepted)
			w.push.Returned(2, history.Unsent)
			w.node2.Handled(a)
			w.push.Resend(b.Seq, 2)
			w.push.Returned(2, history.Accepted)
			next(w.push)
			w.push.Returned(3, history.Accepted) // this push is lost, which is allowed
			_, d := next(w.push)
			w.push.Returned(4, history.Accepted)
			tick()
			w.node2.Handled(bb)
			w.node2.Handled(d)
		}, none, ""},
		{"valid duplicate", func(w *fixture) {
			m, b := next(w.quick)
			w.node2.Handled(b)
			w.node2.Handled(b)
			w.quick.Return(m, history.Return{Outcome: history.OK})
		}, none, ""},
		{"valid handling by two instances", func(w *fixture) {
			m, b := next(w.send)
			w.node2.Handle(b)
			tick()
			w.node2.Down()
			w.Node("node2", 2).Handled(b)
			w.send.Return(m, history.Return{Outcome: history.OK})
		}, none, ""},
		{"valid outbox", func(w *fixture) {
			_, a := next(w.outbox)
			w.outbox.Returned(1, history.Accepted)
			_, h, _ := w.node2.Handle(a)
			h.Done(errInjected) // the outbox retries the message
			w.node2.Handled(a)
			next(w.outbox)
			w.outbox.Returned(2, history.Accepted)
			w.outbox.Returned(2, history.Unsent) // becomes a dead letter
			_, c := next(w.outbox)
			w.outbox.Returned(3, history.Accepted)
			w.node2.Handled(c)
		}, none, ""},

		{"altered", func(w *fixture) {
			_, b := next(w.push)
			w.push.Returned(1, history.Accepted)
			b[40] ^= 1
			w.node2.Handled(b)
		}, history.Invention, "checksum"},
		{"garbage", func(w *fixture) {
			w.node2.Handled([]byte("something else altogether, and it is long enough for a message"))
		}, history.Invention, "corrupt or unknown message"},
		{"reply delivered as a message", func(w *fixture) {
			m, b := next(w.send)
			w.node2.Handled(b)
			w.send.Return(m, history.Return{Outcome: history.OK})
			w.node1.Handled(m.Reply("node2", 50).Append(nil))
		}, history.Invention, "a reply"},
		{"unknown sender", func(w *fixture) {
			w.node2.Handled((&history.Message{Sender: 7, Seq: 1}).Append(nil))
		}, history.Invention, "unknown sender"},
		{"never sent", func(w *fixture) {
			m, _ := next(w.send)
			w.send.Return(m, history.Return{Outcome: history.Unknown})
			w.node2.Handled((&history.Message{Sender: m.Sender, Path: 1, Seq: 2}).Append(nil))
		}, history.Invention, "never sent"},
		{"wrong size", func(w *fixture) {
			m, _ := next(w.send)
			w.node2.Handled((&history.Message{Sender: m.Sender, Path: 1, Seq: 1, Size: 51}).Append(nil))
			w.send.Return(m, history.Return{Outcome: history.OK})
		}, history.Invention, "with 51 bytes"},
		{"wrong node", func(w *fixture) {
			m, b := next(w.send)
			w.node1.Handled(b)
			w.send.Return(m, history.Return{Outcome: history.OK})
		}, history.Invention, "handled by node1#1"},

		{"answered and not handled", func(w *fixture) {
			m, _ := next(w.send)
			w.send.Return(m, history.Return{Outcome: history.OK})
		}, history.Answered, "never handled"},
		{"answered before it was handled", func(w *fixture) {
			m, b := next(w.send)
			w.send.Return(m, history.Return{Outcome: history.OK})
			tick()
			w.node2.Handled(b)
		}, history.Answered, `its call returned "handled" at 100ms`},
		{"answered before the handler returned", func(w *fixture) {
			m, b := next(w.send)
			_, h, _ := w.node2.Handle(b)
			w.send.Return(m, history.Return{Outcome: history.OK})
			tick()
			h.Done(nil)
		}, history.Answered, "node2#1 handled it from 100ms to 200ms"},
		{"answered, and its handler never returned", func(w *fixture) {
			m, b := next(w.send)
			w.node2.Handle(b)
			w.send.Return(m, history.Return{Outcome: history.OK})
		}, history.Answered, "has not finished"},
		{"answered, and its handler failed", func(w *fixture) {
			m, b := next(w.send)
			_, h, _ := w.node2.Handle(b)
			h.Done(errInjected)
			w.send.Return(m, history.Return{Outcome: history.OK})
		}, history.Answered, "and failed"},
		{"failed although the handler succeeded", func(w *fixture) {
			m, b := next(w.send)
			w.node2.Handled(b)
			w.send.Return(m, history.Return{Outcome: history.Failed})
		}, history.Answered, "handler failed"},

		{"duplicate", func(w *fixture) {
			m, b := next(w.send)
			w.node2.Handled(b)
			w.send.Return(m, history.Return{Outcome: history.OK})
			tick()
			w.node2.Handled(b)
		}, history.Once, "2 times by node2#1"},
		{"concurrent duplicate", func(w *fixture) {
			m, b := next(w.send)
			_, one, _ := w.node2.Handle(b)
			_, two, _ := w.node2.Handle(b)
			one.Done(nil)
			two.Done(nil)
			w.send.Return(m, history.Return{Outcome: history.OK})
		}, history.Once, "2 times by node2#1"},
		{"duplicate push", func(w *fixture) {
			_, b := next(w.push)
			w.push.Returned(1, history.Accepted)
			w.node2.Handled(b)
			w.node2.Handled(b)
		}, history.Once, "2 times"},

		{"out of order", func(w *fixture) {
			_, a := next(w.push)
			_, b := next(w.push)
			w.push.Returned(1, history.Accepted)
			w.push.Returned(2, history.Accepted)
			w.node2.Handled(b)
			w.node2.Handled(a)
		}, history.Order, "after message 2"},
		{"gap in a stream", func(w *fixture) {
			next(w.stream)
			_, b := next(w.stream)
			w.stream.Returned(1, history.Accepted)
			w.stream.Returned(2, history.Accepted)
			w.node2.Handled(b)
		}, history.Order, "an earlier message"},
		{"gap left by an unsent message", func(w *fixture) {
			next(w.stream)
			_, b := next(w.stream)
			w.stream.Returned(1, history.Accepted)
			w.stream.Returned(2, history.Accepted)
			w.node2.Handled(b)
			w.stream.Returned(1, history.Unsent)
		}, history.Order, "an earlier message"},
		{"valid streams on two paths, the first delayed", func(w *fixture) {
			_, a := next(w.stream)
			w.stream.Returned(1, history.Accepted)
			m := w.stream.Next(2, 50)
			w.stream.Returned(2, history.Accepted)
			tick()
			w.node2.Handled(m.Append(nil))
			w.node2.Handled(a)
		}, none, ""},
		{"out of order in a stream", func(w *fixture) {
			_, a := next(w.stream)
			_, b := next(w.stream)
			w.stream.Returned(1, history.Accepted)
			w.stream.Returned(2, history.Accepted)
			w.node2.Handled(b)
			w.node2.Handled(a)
		}, history.Order, "after message 2"},
		{"valid stream", func(w *fixture) {
			_, a := next(w.stream)
			w.stream.Returned(1, history.Accepted)
			next(w.stream)
			w.stream.Returned(2, history.Accepted)
			w.node2.Handled(a)
			tick()
			w.stream.Returned(1, history.OK)
		}, none, ""},
		{"acknowledged and not handled", func(w *fixture) {
			next(w.stream)
			w.stream.Returned(1, history.Accepted)
			w.stream.Returned(1, history.OK)
		}, history.Answered, "never handled"},
		{"gap on another path", func(w *fixture) {
			next(w.stream)
			m := w.stream.Next(2, 50)
			w.stream.Returned(1, history.Accepted)
			w.stream.Returned(2, history.Accepted)
			tick()
			w.node2.Handled(m.Append(nil))
		}, none, ""},

		{"refused and handled", func(w *fixture) {
			m, b := next(w.send)
			w.send.Return(m, history.Return{Outcome: history.Refused})
			tick()
			w.node2.Handled(b)
		}, history.Refusal, `"not delivered" at 100ms, node2#1 handled it from 200ms`},
		{"handled and refused", func(w *fixture) {
			m, b := next(w.send)
			w.node2.Handled(b)
			tick()
			w.send.Return(m, history.Return{Outcome: history.Refused})
		}, history.Refusal, `"not delivered" at 200ms, node2#1 handled it from 100ms`},
		{"repeated and refused", func(w *fixture) {
			m, b := next(w.quick)
			w.node2.Handled(b)
			w.quick.Return(m, history.Return{Outcome: history.Refused})
		}, history.Refusal, "not delivered"},
		{"resent, but the refused attempt is handled", func(w *fixture) {
			m, b := next(w.send)
			w.send.Return(m, history.Return{Outcome: history.Refused})
			tick()
			again := w.send.Again(m, 2)
			tick()
			w.node2.Handled(b)
			w.send.Return(again, history.Return{Outcome: history.Unknown})
		}, history.Refusal, "from its attempt on path 1"},
		{"unsent and handled", func(w *fixture) {
			_, b := next(w.push)
			w.push.Returned(1, history.Accepted)
			w.push.Returned(1, history.Unsent)
			tick()
			w.node2.Handled(b)
		}, history.Refusal, "accepted but not sent"},

		{"delivery resumes after a partition", func(w *fixture) {
			w.Cut("node1", "node2")
			w.sendFor(w.send, time.Second, nil)
			w.Heal("node1", "node2")
			w.sendFor(w.send, 2600*time.Millisecond, nil)
			w.sendFor(w.send, time.Second, w.node2)
		}, none, ""},
		{"no delivery after a partition", func(w *fixture) {
			w.Cut("node1", "node2")
			w.sendFor(w.send, time.Second, nil)
			w.Heal("node1", "node2")
			w.sendFor(w.send, 4*time.Second, nil)
		}, history.Heal, "nothing was handled afterwards"},
		{"late delivery after a partition", func(w *fixture) {
			w.Cut("node1", "node2")
			tick()
			w.Heal("node1", "node2")
			w.sendFor(w.send, 4*time.Second, nil)
			w.sendFor(w.send, time.Second, w.node2)
		}, history.Heal, "4.1s later"},
		{"handler running since before the partition healed", func(w *fixture) {
			w.Cut("node1", "node2")
			m, b := next(w.send)
			_, h, _ := w.node2.Handle(b)
			tick()
			w.Heal("node1", "node2")
			time.Sleep(4 * time.Second)
			h.Done(nil)
			w.send.Return(m, history.Return{Outcome: history.OK})
		}, none, ""},
		{"partitioned again before delivery resumes", func(w *fixture) {
			w.Cut("node1", "node2")
			tick()
			w.Heal("node1", "node2")
			w.sendFor(w.send, time.Second, nil)
			w.Cut("node2", "node1")
			w.sendFor(w.send, 4*time.Second, nil)
		}, none, ""},
		{"no traffic after a partition", func(w *fixture) {
			w.Cut("node1", "node2")
			w.Heal("node1", "node2")
			w.sendFor(w.send, 500*time.Millisecond, nil)
			time.Sleep(4 * time.Second)
		}, none, ""},
		{"down since before the partition healed", func(w *fixture) {
			w.Cut("node1", "node2")
			w.sendFor(w.send, time.Second, nil)
			w.node2.Down()
			tick()
			w.Heal("node1", "node2")
			w.sendFor(w.send, 4*time.Second, nil)
		}, none, ""},
		{"restarted during the partition", func(w *fixture) {
			w.Cut("node1", "node2")
			w.sendFor(w.send, time.Second, nil)
			w.node2.Down()
			w.Node("node2", 2)
			w.Heal("node1", "node2")
			w.sendFor(w.send, 4*time.Second, nil)
		}, none, ""},
		{"not listed after a partition", func(w *fixture) {
			w.node1.Sees("node1", "node2")
			w.Cut("node1", "node2")
			tick()
			w.node1.Sees("node1")
			w.Heal("node1", "node2")
			w.sendFor(w.send, 4*time.Second, nil)
			w.node1.Sees("node1", "node2")
			w.sendFor(w.send, time.Second, w.node2)
		}, none, ""},
		{"listed after a partition, and late", func(w *fixture) {
			w.Cut("node1", "node2")
			tick()
			w.node1.Sees("node1")
			w.Heal("node1", "node2")
			w.sendFor(w.send, time.Second, nil)
			w.node1.Sees("node1", "node2")
			w.sendFor(w.send, 4*time.Second, nil)
			w.sendFor(w.send, time.Second, w.node2)
		}, history.Heal, "4.1s later"},

		{"lost outbox message", func(w *fixture) {
			next(w.outbox)
			w.outbox.Returned(1, history.Accepted)
		}, history.Durable, "is lost"},
		{"outbox message lost after a handler failure", func(w *fixture) {
			_, b := next(w.outbox)
			w.outbox.Returned(1, history.Accepted)
			_, h, _ := w.node2.Handle(b)
			h.Done(errInjected)
		}, history.Durable, "is lost"},
		{"two effects", func(w *fixture) {
			_, b := next(w.outbox)
			w.outbox.Returned(1, history.Accepted)
			w.node2.Handled(b)
			w.node2.Down()
			w.Node("node2", 2).Handled(b)
		}, history.Durable, "2 times"},
		{"two effects after a put with an unknown outcome", func(w *fixture) {
			m, b := next(w.outbox)
			w.outbox.Return(m, history.Return{Outcome: history.Unknown})
			w.node2.Handled(b)
			w.node2.Handled(b)
		}, history.Durable, "2 times"},

		{"queue at its bound", func(w *fixture) { w.node1.Queue("pushes", 100, 100) }, none, ""},
		{"queue over its bound", func(w *fixture) { w.node1.Queue("pushes", 101, 100) }, history.Bounded, "pushes holds 101 bytes, over its limit of 100"},

		{"another identity", func(w *fixture) {
			m, b := next(w.send)
			w.NodeAs("node2", 9, "mallory").Handled(b)
			w.send.Return(m, history.Return{Outcome: history.Unknown})
		}, history.Identity, "whose identity is mallory"},
		{"never started", func(w *fixture) {
			r := history.New(history.Bounds{}) // the node's start is recorded in a different history
			tick()
			stray := r.Node("node2", 9)
			m, b := next(w.send)
			w.send.Return(m, history.Return{Outcome: history.Unknown})
			w.Stray(stray).Handled(b)
		}, history.Identity, "was never started"},
		{"a dead instance", func(w *fixture) {
			m, b := next(w.send)
			w.node2.Down()
			tick()
			w.node2.Handled(b)
			w.send.Return(m, history.Return{Outcome: history.Unknown})
		}, history.Identity, "down since 100ms"},

		{"reached after a restart", func(w *fixture) {
			w.sendFor(w.send, time.Second, w.node2)
			w.node2.Down()
			w.sendFor(w.send, time.Second, nil)
			again := w.Node("node2", 2)
			w.sendFor(w.send, 4*time.Second, nil)
			w.sendFor(w.send, 2*time.Second, again)
		}, none, ""},
		{"late after a restart", func(w *fixture) {
			w.node2.Down()
			tick()
			again := w.Node("node2", 2)
			w.sendFor(w.send, 5500*time.Millisecond, nil)
			w.sendFor(w.send, time.Second, again)
		}, history.Restart, "5.7s later"},
		{"never after a restart", func(w *fixture) {
			tick()
			w.node2.Down()
			w.Node("node2", 2)
			w.sendFor(w.send, 6*time.Second, nil)
		}, history.Restart, "nothing was handled afterwards"},
		{"back to the earlier instance", func(w *fixture) {
			tick()
			again := w.Node("node2", 2) // both instances are running
			w.deliver(w.send, again)
			w.deliver(w.send, w.node2)
		}, history.Restart, "went to node2#1, although node1 had already reached node2#2"},

		{"another request's reply", func(w *fixture) {
			m, b := next(w.ask)
			w.node2.Handled(b)
			other, ob := next(w.ask)
			w.node2.Handled(ob)
			w.ask.Return(m, history.Return{Outcome: history.OK, Reply: other.Reply("node2", 50).Append(nil)})
			w.ask.Return(other, history.Return{Outcome: history.OK, Reply: other.Reply("node2", 50).Append(nil)})
		}, history.Reply, "its reply belongs to message 2"},
		{"its own request as the reply", func(w *fixture) {
			m, b := next(w.ask)
			w.node2.Handled(b)
			w.ask.Return(m, history.Return{Outcome: history.OK, Reply: b})
		}, history.Reply, "a reply: false"},
		{"another node's reply", func(w *fixture) {
			m, b := next(w.ask)
			w.node2.Handled(b)
			w.ask.Return(m, history.Return{Outcome: history.OK, Reply: m.Reply("node3", 50).Append(nil)})
		}, history.Reply, "did not come from node2"},
		{"another job's result", func(w *fixture) {
			m, b := next(w.outbox)
			w.outbox.Returned(1, history.Accepted)
			w.node2.Handled(b)
			other := *m
			other.Seq++
			w.outbox.Result(m, other.Reply("node2", 50).Append(nil), nil)
		}, history.Reply, "its result belongs to message 2"},
		{"lost result", func(w *fixture) {
			m, b := next(w.outbox)
			w.outbox.Returned(1, history.Accepted)
			w.node2.Handled(b)
			w.outbox.Result(m, nil, errors.New("no_result"))
		}, history.Durable, "its result is lost"},
		{"altered reply", func(w *fixture) {
			m, b := next(w.ask)
			w.node2.Handled(b)
			w.ask.Return(m, history.Return{Outcome: history.OK, Reply: m.Reply("node2", 50).Append(nil)[:49]})
		}, history.Reply, "corrupt or unknown message"},

		{"late", func(w *fixture) {
			m, _ := next(w.send)
			w.send.Return(m, history.Return{Outcome: history.Unknown, Ended: time.Now().Add(-51 * time.Millisecond)})
		}, history.Late, "51ms after its context was done"},
		{"late because its process was suspended", func(w *fixture) {
			m, _ := next(w.send)
			ended := time.Now()
			w.Suspended("p")
			w.Suspended("")
			tick()
			w.Resumed("p")
			w.Resumed("")
			w.send.Return(m, history.Return{Outcome: history.Unknown, Ended: ended})
		}, none, ""},
		{"late, although its process was suspended", func(w *fixture) {
			m, _ := next(w.send)
			ended := time.Now()
			tick()
			w.Suspended("p")
			w.Suspended("")
			tick()
			w.Resumed("p")
			w.Resumed("")
			w.send.Return(m, history.Return{Outcome: history.Unknown, Ended: ended})
		}, history.Late, "100ms after its context was done"},
		{"never returned", func(w *fixture) { next(w.send) }, history.Late, "never returned"},

		{"valid shutdown", func(w *fixture) {
			w.deliver(w.send, w.node2)
			begun := time.Now()
			m, b := next(w.send)
			p, pb := next(w.push)
			w.push.Returned(p.Seq, history.Accepted)
			_, h, _ := w.node2.Handle(b)
			tick()
			h.Done(nil)
			w.node2.Handled(pb)
			w.send.Return(m, history.Return{Outcome: history.OK})
			w.node2.Shutdown(begun, nil)
			w.node1.Shutdown(begun, nil)
			tick()
			m, _ = next(w.send)
			w.send.Return(m, history.Return{Outcome: history.Refused})
		}, none, ""},
		{"shutdown that failed", func(w *fixture) {
			m, b := next(w.send)
			w.node2.Handle(b)
			w.node2.Shutdown(time.Now(), errInjected)
			w.send.Return(m, history.Return{Outcome: history.Unknown})
		}, none, ""},
		{"shutdown before the handler is done", func(w *fixture) {
			m, b := next(w.send)
			_, h, _ := w.node2.Handle(b)
			w.node2.Shutdown(time.Now(), nil)
			tick()
			h.Done(nil)
			w.send.Return(m, history.Return{Outcome: history.OK})
		}, history.Drained, "node2#1 shut down gracefully at 100ms"},
		{"handled after shutdown", func(w *fixture) {
			w.node2.Shutdown(time.Now(), nil)
			w.deliver(w.send, w.node2)
		}, history.Drained, "node2#1 shut down gracefully at 0s"},
		{"shutdown without an answer", func(w *fixture) {
			m, b := next(w.send)
			begun := time.Now()
			tick()
			w.node2.Handled(b)
			w.node2.Shutdown(begun, nil)
			tick()
			w.send.Return(m, history.Return{Outcome: history.Unknown})
		}, history.Drained, "got no outcome for message 1"},
		{"shutdown that loses a push", func(w *fixture) {
			m, _ := next(w.push)
			w.push.Returned(m.Seq, history.Accepted)
			w.node1.Shutdown(time.Now(), nil)
		}, history.Drained, "lost message 1 of push"},
		{"shutdown after a push to a node that was already down", func(w *fixture) {
			w.node2.Down()
			tick()
			m, _ := next(w.push)
			w.push.Returned(m.Seq, history.Accepted)
			w.node1.Shutdown(time.Now(), nil)
		}, none, ""},
		{"shutdown before a call returns", func(w *fixture) {
			m, b := next(w.send)
			w.node1.Shutdown(time.Now(), nil)
			tick()
			w.node2.Handled(b)
			w.send.Return(m, history.Return{Outcome: history.OK})
		}, history.Drained, "node1#1 shut down gracefully"},

		{"valid membership", func(w *fixture) {
			w.node1.Sees("node2", "node1")
			w.node2.Sees("node2")
			w.node2.Down()
			time.Sleep(10 * time.Second)
			w.node1.Sees("node1")
		}, none, ""},
		{"a dead member", func(w *fixture) {
			w.node1.Sees("node2", "node1")
			tick()
			w.node2.Down()
		}, history.Membership, "the live nodes are [node1], but node1#1 has listed [node1 node2] since 0s"},
		{"member removed during its shutdown", func(w *fixture) {
			w.node1.Sees("node1", "node2")
			time.Sleep(time.Minute)
			begun := time.Now()
			tick()
			w.node1.Sees("node1")
			tick()
			w.node2.Down()
			w.node2.Shutdown(begun, nil)
		}, none, ""},
		{"member removed before its shutdown", func(w *fixture) {
			w.node1.Sees("node1", "node2")
			time.Sleep(time.Minute)
			w.node1.Sees("node1")
			tick()
			begun := time.Now()
			tick()
			w.node2.Down()
			w.node2.Shutdown(begun, nil)
		}, history.Membership, "has listed [node1] since 1m0s"},
		{"late convergence", func(w *fixture) {
			w.node1.Sees("node1")
			w.node2.Sees("node1", "node2")
			time.Sleep(16 * time.Second)
			w.node1.Sees("node1", "node2")
		}, history.Membership, "which is 16s later"},
		{"late convergence between two faults", func(w *fixture) {
			w.node1.Sees("node1")
			time.Sleep(16 * time.Second)
			w.node1.Sees("node1", "node2")
			tick()
			w.node2.Down()
			tick()
			w.node1.Sees("node1")
		}, history.Membership, "which is 16s later"},
		{"no time to converge between two faults", func(w *fixture) {
			w.node1.Sees("node1")
			time.Sleep(14 * time.Second)
			w.Suspended("p")
			w.node2.Down()
			w.Resumed("p")
			tick()
			w.node1.Sees("node1")
		}, none, ""},
		{"faults that have not ended", func(w *fixture) {
			w.Cut("node1", "node2")
			w.node1.Sees("node1")
		}, none, ""},

		{"reported by the test", func(w *fixture) { w.Wrong("%d wheels", 3) }, history.Recording, "3 wheels"},
		{"returned twice", func(w *fixture) {
			m, b := next(w.send)
			w.node2.Handled(b)
			w.send.Return(m, history.Return{Outcome: history.OK})
			w.send.Return(m, history.Return{Outcome: history.Unknown})
		}, history.Recording, `outcome to "unknown"`},
		{"sent again after it was handled", func(w *fixture) {
			m, b := next(w.send)
			w.node2.Handled(b)
			w.send.Return(m, history.Return{Outcome: history.OK})
			w.send.Again(m, 2)
		}, history.Recording, "was not refused"},
		{"started twice", func(w *fixture) { w.Node("node2", 1) }, history.Recording, "was started twice"},
	}
	for _, tt := range tests {
		check := func(t *testing.T, h *history.History) {
			report := h.Check()
			for _, row := range report.Rows {
				switch {
				case row.Promise != tt.broken && len(row.Violations) > 0:
					t.Errorf("unexpected violations of %v: %q", row.Promise, row.Violations)
				case row.Promise == tt.broken && (len(row.Violations) != 1 || !strings.Contains(row.Violations[0], tt.want)):
					t.Errorf("violations of %v are %q, want one with %q", row.Promise, row.Violations, tt.want)
				case row.Promise == tt.broken && row.Checked == 0 && tt.broken != history.Recording:
					t.Errorf("%v has a violation, but its check count is 0", row.Promise)
				}
			}
			if again := h.Check(); again.String() != report.String() {
				t.Errorf("a second Check reported\n%s\nwant the first report\n%s", again, report)
			}
		}
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := history.New(history.Bounds{})
				tt.play(newFixture(h.Recorder))
				check(t, h)
			})
		})
		t.Run(tt.name+", in a file", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				path := filepath.Join(t.TempDir(), "log")
				l, err := history.OpenLog(path, "p")
				if err != nil {
					t.Fatal(err)
				}
				tt.play(newFixture(l.Recorder))
				if err := l.Close(); err != nil {
					t.Fatal(err)
				}
				h, err := history.Load(history.Bounds{}, path)
				if err != nil {
					t.Fatal(err)
				}
				check(t, h)
			})
		})
	}
}
