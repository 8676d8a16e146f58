package pubsub

import (
	"log/slog"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

func TestOneNameGetsOnlyItsShare(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	node, err := cluster.Start(cluster.Config{Name: "a", Bind: "127.0.0.1:0", Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	mail, err := unicast.Listen(node, unicast.NewMux(), unicast.Config{Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	defer mail.Close()
	topics, err := Open(node, mail, Config{Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	defer topics.Close()
	call := func(name string, id uint64, op codec.TopicOp) error {
		b := codec.TopicCall{Op: op, From: id, To: node.Instance(), Number: 1}.Append(nil)
		for ack := uint64(1); op == codec.TopicBatch && ack <= 50; ack++ {
			b = codec.AppendTopicBody((&codec.TopicHead{Topic: "t", Ack: ack}).Append(b, 1), nil)
		}
		_, err := topics.serve(t.Context(), name, b)
		return err
	}
	for _, op := range []codec.TopicOp{codec.TopicFetch, codec.TopicIntroduce, codec.TopicBatch} {
		for id := range uint64(100) {
			_ = call("greedy", id, op)
		}
		if err := call("modest", 1, op); err != nil {
			t.Error(err)
		}
	}
	x := &topics.sub
	greedy, modest := x.sources["greedy"], x.sources["modest"]
	if len(x.watchers) > 5 || len(x.newcomers) > 5 || len(greedy.marks) > maxMarks || len(greedy.results) > maxResults/16 || len(modest.results) != 50 {
		t.Errorf("%d watchers, %d newcomers, %d marks, %d and %d results", len(x.watchers), len(x.newcomers), len(greedy.marks), len(greedy.results), len(modest.results))
	}
}
