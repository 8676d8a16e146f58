package pubsub

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast"
)

// loneNode is a single node without peers. Tests pass calls directly to its request handler.
type loneNode struct {
	*Topics
	t *testing.T
}

func startLoneNode(t *testing.T) loneNode {
	return startLoneNodeAs(t, func(n clusterNode) clusterNode { return n })
}

func startLoneNodeAs(t *testing.T, wrap func(clusterNode) clusterNode) loneNode {
	log := slog.New(slog.DiscardHandler)
	node, err := cluster.Start(cluster.Config{Name: "a", Bind: "127.0.0.1:0", Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close() })
	mail, err := unicast.Listen(node, unicast.NewMux(), unicast.Config{Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = mail.Close() })
	topics, err := open(wrap(friend.Of(node)), mail, Config{Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = topics.Close() })
	return loneNode{topics, t}
}

// ask passes the call c to the node as if from had sent it. It appends one message for each ack number.
func (n loneNode) ask(from string, c wirefmt.TopicCall, acks ...uint64) ([]byte, error) {
	c.To = n.node.Instance()
	b := c.Append(nil)
	for _, ack := range acks {
		head := wirefmt.TopicHead{Topic: "t", Ack: ack}
		b = wirefmt.AppendTopicBody(head.Append(b, 1), fmt.Append(nil, ack))
	}
	return n.serve(n.t.Context(), from, b)
}

func upTo(n uint64) (numbers []uint64) {
	for i := range n {
		numbers = append(numbers, i+1)
	}
	return numbers
}

func TestStateIsBoundedPerNodeName(t *testing.T) {
	n := startLoneNode(t)
	for _, op := range []wirefmt.TopicOp{wirefmt.TopicFetch, wirefmt.TopicIntroduce, wirefmt.TopicChainedBatch} {
		var acks []uint64
		if op == wirefmt.TopicChainedBatch {
			acks = upTo(50)
		}
		for id := range uint64(100) {
			_, _ = n.ask("greedy", wirefmt.TopicCall{Op: op, From: id + 1, Number: 1}, acks...)
		}
		if _, err := n.ask("modest", wirefmt.TopicCall{Op: op, From: 1, Number: 1}, acks...); err != nil {
			t.Error(err)
		}
	}
	watchers, newcomers := len(n.interest.watchers), len(n.interest.newcomers)
	greedy, modest := n.sub.sources["greedy"], n.sub.sources["modest"]
	if watchers > 5 || newcomers > 5 || len(greedy.feeds) > maxFeeds || len(modest.feeds[0].results.ready) != 50 {
		t.Errorf("got %d watchers, %d newcomers, %d feeds for greedy, and %d results for modest; want greedy within its limits and 50 for modest", watchers, newcomers, len(greedy.feeds), len(modest.feeds[0].results.ready))
	}
}

func TestResultsAreRepeatedUntilTheyAreConfirmed(t *testing.T) {
	n := startLoneNode(t)
	if _, err := n.ask("p", wirefmt.TopicCall{Op: wirefmt.TopicChainedBatch, Number: 1}, 7, 8, 9); err != nil {
		t.Fatal(err)
	}
	// The first call confirms two results that this node has not sent yet, as happens after the node evicts a
	// publisher's state. That confirmation must be ignored.
	for _, c := range []struct{ confirmed, first, count uint64 }{{2, 0, 3}, {0, 0, 3}, {2, 2, 1}} {
		reply, err := n.ask("p", wirefmt.TopicCall{Op: wirefmt.TopicAwaitResults, Number: c.confirmed})
		got, malformed := wirefmt.ParseTopicResults(reply)
		if err := errors.Join(err, malformed); err != nil || got.First != c.first || uint64(len(got.Results)) != c.count {
			t.Errorf("want %+v, got %+v, %v", c, got, err)
		}
	}
}

type allOutdated struct{ clusterNode }

func (allOutdated) IsOutdated(string) bool { return true }

func TestOutdatedPublisherIsNeverHeldBack(t *testing.T) {
	n := startLoneNodeAs(t, func(n clusterNode) clusterNode { return allOutdated{n} })
	n.cfg.QueueBytes = 1
	_, err := n.Subscribe("t", func(ctx context.Context, _ Message) error {
		<-ctx.Done()
		return nil
	})
	for number := uint64(1); number <= 5 && err == nil; number++ {
		_, err = n.ask("p", wirefmt.TopicCall{Op: wirefmt.TopicChainedBatch, Number: number}, 0)
	}
	if err != nil {
		t.Error(err)
	}
}

func TestBatchesAreQueuedInTheOrderOfTheirChain(t *testing.T) {
	n := startLoneNode(t)
	var got []string
	s, err := n.Subscribe("t", func(_ context.Context, m Message) error {
		got = append(got, string(m.Body))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for _, number := range []uint64{5, 3, 4, 3, 2, 1, 5} {
		wg.Go(func() {
			c := wirefmt.TopicCall{Op: wirefmt.TopicChainedBatch, Number: number, Previous: number - 1}
			for { // retry, because a batch's wait for its predecessor can time out on an overloaded machine
				if _, err := n.ask("p", c, number); !errors.Is(err, unicast.ErrBusy) {
					return
				}
			}
		})
	}
	wg.Wait()
	if err := s.Drain(t.Context()); err != nil || fmt.Sprint(got) != "[1 2 3 4 5]" {
		t.Errorf("got %v, %v; want [1 2 3 4 5]", got, err)
	}
}

// A retained message from a killed process can arrive after a newer one from its successor, because the kernel keeps
// sending buffered data. The late message must count as missed.
func TestLateKeptMessageOfAnEarlierInstanceIsMissed(t *testing.T) {
	n := startLoneNode(t)
	var got []string
	s, err := n.Subscribe("t", func(_ context.Context, m Message) error {
		got = append(got, string(m.Body))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range []struct {
		instance, stamp uint64
		body            string
	}{{7, 1, "first"}, {5, 3, "newest"}, {7, 2, "late"}} {
		c := wirefmt.TopicCall{Op: wirefmt.TopicChainedBatch, From: m.instance, To: n.node.Instance(), Number: m.stamp}
		head := wirefmt.TopicHead{Topic: "t", Stamp: m.stamp}
		batch := wirefmt.AppendTopicBody(head.Append(c.Append(nil), 1), []byte(m.body))
		if _, err := n.serve(t.Context(), "p", batch); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Drain(t.Context()); err != nil || fmt.Sprint(got) != "[first newest]" || s.Missed() != 1 {
		t.Errorf("got %v, %d missed and error %v; want [first newest] and 1 missed", got, s.Missed(), err)
	}
}
