package main

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/client"
)

// parleyBroadcaster receives through package client. It sends through the client protocol, because package client
// makes an HTTP request for each call, which would limit the rate.
type parleyBroadcaster struct {
	*parleyCluster
	conns    []*agentConn
	reliable bool
}

func startParleyBroadcaster(r *rig.Rig, receive receiveFunc, reliable bool) broadcaster {
	b := &parleyBroadcaster{parleyCluster: startParley(r), reliable: reliable}
	for node, local := range b.clients {
		rig.Must(local.Listen(context.Background(), broadcastTopic, func(_ context.Context, m client.Message) ([]byte, error) {
			receive(node, m.Body)
			return nil, nil
		}, client.Slots(64)))
		b.conns = append(b.conns, dialAgent(b.sockets[node]))
	}
	time.Sleep(*settle)
	return b
}

func (b *parleyBroadcaster) broadcast(sender int, body []byte) error {
	return b.conns[sender].broadcast(body, b.reliable)
}

func (b *parleyBroadcaster) network() []rig.Host { return b.hosts }

func (b *parleyBroadcaster) close() {
	for _, conn := range b.conns {
		conn.close()
	}
	b.parleyCluster.close()
}
