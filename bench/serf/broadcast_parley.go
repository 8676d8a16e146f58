package main

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/client"
)

// parleyBroadcaster sends and receives through package client.
type parleyBroadcaster struct {
	*parleyCluster
	reliable bool
}

func startParleyBroadcaster(r *rig.Rig, receive receiveFunc, reliable bool) broadcaster {
	b := &parleyBroadcaster{parleyCluster: startParley(r), reliable: reliable}
	for node, local := range b.clients {
		rig.Must(local.Listen(context.Background(), broadcastTopic, func(_ context.Context, m client.Message) ([]byte, error) {
			receive(node, m.Body)
			return nil, nil
		}, client.Slots(64)))
	}
	time.Sleep(*settle)
	return b
}

func (b *parleyBroadcaster) broadcast(sender int, body []byte) error {
	var options []client.CallOption
	if !b.reliable {
		options = append(options, client.BestEffort())
	}
	ctx, cancel := context.WithTimeout(context.Background(), max(time.Millisecond, *drain))
	defer cancel()
	_, err := b.clients[sender].Broadcast(ctx, broadcastTopic, body, options...)
	return err
}

func (b *parleyBroadcaster) network() []rig.Host { return b.hosts }
