package main

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/parley-mesh/parley/bench/internal/natsd"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/unicast"
)

const patience = 30 * time.Second

func startServer(dir string) (url string) {
	return must(natsd.Start(server.Options{JetStream: true, StoreDir: dir}))
}

// startNode starts a node, which is a member of the group if it has a handler.
func startNode(name, seed string, h unicast.Handler) (*cluster.Node, *unicast.Messenger) {
	silent := slog.New(slog.DiscardHandler)
	node := must(cluster.Start(cluster.Config{Name: name, Bind: "127.0.0.1:0", Logger: silent}))
	mail := must(unicast.Listen(node, h, unicast.Config{Logger: silent}))
	if h != nil {
		check(node.Enter("workers"))
	}
	if seed != "" {
		must(node.Join(context.Background(), seed))
	}
	return node, mail
}

// startMembers starts the members of all systems.
func startMembers(url string) (seed string) {
	ctx := context.Background()
	for i := range members {
		node, _ := startNode(fmt.Sprint("w", i), seed, unicast.Limit(1, unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
			return work(i, m.Body), nil
		})))
		seed = node.Addr()

		nc := must(nats.Connect(url))
		must(nc.QueueSubscribe("core", "workers", func(m *nats.Msg) { check(m.Respond(work(i, m.Data))) }))

		stream := must(must(jetstream.New(nc)).CreateStream(ctx, jetstream.StreamConfig{
			Name: "jobs", Storage: jetstream.MemoryStorage, Retention: jetstream.WorkQueuePolicy}))
		consumer := must(stream.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: "workers"}))
		must(consumer.Consume(func(m jetstream.Msg) {
			check(nc.Publish(m.Headers().Get("reply"), work(i, m.Data())))
			check(m.Ack())
		}, jetstream.PullMaxMessages(1)))
	}
	return seed
}

// parleySystems are the group, its members by name in rotation, and one of them by name.
func parleySystems(seed string) []system {
	joining, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	var names [members]string
	var mails [senders]*unicast.Messenger
	for i := range mails {
		var node *cluster.Node
		node, mails[i] = startNode(fmt.Sprint("front", i), seed, nil)
		for k := range names {
			names[k] = fmt.Sprint("w", k)
			check(node.WaitForNode(joining, names[k], unicast.ServiceRep))
		}
	}
	to := func(targets ...string) func(int, string) func([]byte) []byte {
		return func(sender int, topic string) func([]byte) []byte {
			turn := rand.N(members)
			return func(job []byte) []byte {
				turn++
				return must(mails[sender].Request(context.Background(), targets[turn%len(targets)], topic, job))
			}
		}
	}
	return []system{{"group", false, to("@workers")}, {"by-name", true, to(names[:]...)}, {"one-node", true, to(names[0])}}
}

func natsSystems(url string) []system {
	var conns [senders]*nats.Conn
	for i := range conns {
		conns[i] = must(nats.Connect(url))
	}
	return []system{
		{"nats", false, func(sender int, _ string) func([]byte) []byte {
			return func(job []byte) []byte { return must(conns[sender].Request("core", job, patience)).Data }
		}},
		{"jetstream", false, func(sender int, _ string) func([]byte) []byte {
			replies := make(chan *nats.Msg, 1)
			header := nats.Header{"reply": {must(conns[sender].ChanSubscribe(nats.NewInbox(), replies)).Subject}}
			return func(job []byte) []byte {
				check(conns[sender].PublishMsg(&nats.Msg{Subject: "jobs", Header: header, Data: job}))
				return (<-replies).Data
			}
		}},
	}
}
