package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"log"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/pubsub"
)

var contenders = []contender{
	{"Parley", openParley, subscribeParley()},
	{"Borrow", openParley, subscribeParley(pubsub.Borrow())},
	{"NATS", openNATS, subscribeNATS},
}

func repeat(publish func([]byte)) sendFunc {
	return func(body []byte, n int, mark uint64) {
		clear(body[:8])
		for range n - 1 {
			publish(body)
		}
		binary.LittleEndian.PutUint64(body, mark)
		publish(body)
	}
}

// handlers returns the n subscribers of a node. The last to see a mark reports it.
func handlers(n int) (all []func(body []byte)) {
	var seen [2 * marksAhead]atomic.Int64
	for range n {
		state := new(struct {
			got, marks uint64
			_          [112]byte // shares no cache line
		})
		all = append(all, func(body []byte) {
			state.got++
			if mark := binary.LittleEndian.Uint64(body); mark == state.got {
				if state.marks++; seen[state.marks%uint64(len(seen))].Add(1)%int64(n) == 0 {
					fmt.Print(".")
				}
			} else if mark != 0 {
				log.Fatalf("%s delivered %d of %d messages", os.Args[1], state.got, mark)
			}
		})
	}
	return all
}

func startNode(seeds ...string) *parley.Node {
	node := must(parley.Start(parley.Config{Name: fmt.Sprint("n", os.Getpid()), Bind: "127.0.0.1:0", Seeds: seeds, Logger: slog.New(slog.DiscardHandler)}))
	check(node.Join(ctx))
	return node
}

func openParley() (string, sendFunc, func()) {
	node := startNode()
	return node.Addr(), repeat(func(b []byte) { _, err := node.Topics.Publish(ctx, topic, b); check(err) }), func() { check(node.Close()) }
}

func subscribeParley(options ...pubsub.SubscribeOption) func(string, int) {
	return func(addr string, n int) {
		node := startNode(addr)
		for _, handle := range handlers(n) {
			s := must(node.Topics.Subscribe(topic, func(_ context.Context, m pubsub.Message) error { handle(m.Body); return nil }, options...))
			check(s.Known(ctx))
		}
	}
}

func serveNATS() string {
	s := must(server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoLog: true, NoSigs: true, MaxPending: 512 << 20}))
	if s.Start(); !s.ReadyForConnections(10 * time.Second) {
		log.Fatal("the NATS server does not start")
	}
	return s.ClientURL()
}

func openNATS() (string, sendFunc, func()) {
	broker := start("server", "", 0)
	conn := must(nats.Connect(broker.addr))
	return broker.addr, repeat(func(b []byte) { check(conn.Publish(topic, b)) }), func() { conn.Close(); broker.stop() }
}

func subscribeNATS(addr string, n int) {
	conn := must(nats.Connect(addr))
	for _, handle := range handlers(n) {
		must(conn.Subscribe(topic, func(m *nats.Msg) { handle(m.Data) }))
	}
	check(conn.Flush())
}
