package main

import (
	"log"
	"strings"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// serfSettle is enough for Serf to finish gossiping about the joins.
const serfSettle = 2 * time.Second

// serfBroadcaster sends and receives user events through Serf's RPC client.
type serfBroadcaster struct{ *serfCluster }

func startSerfBroadcaster(r *rig.Rig, receive receiveFunc) broadcaster {
	b := serfBroadcaster{startSerf(r)}
	for node, local := range b.clients {
		events := make(chan map[string]any, 1<<14) // the client drops events if the channel is full
		rig.Must(local.Stream("user:"+broadcastTopic, events))
		b.responders.Go(func() {
			for event := range events {
				switch body := event["Payload"].(type) { // msgpack decodes it as either type
				case []byte:
					receive(node, body)
				case string:
					receive(node, []byte(body))
				}
			}
		})
	}
	time.Sleep(min(*settle, serfSettle))
	return b
}

func (b serfBroadcaster) broadcast(sender int, body []byte) error {
	const coalesce = false
	return b.clients[sender].UserEvent(broadcastTopic, body, coalesce)
}

func (b serfBroadcaster) network() []rig.Host { return b.hosts }

func (b serfBroadcaster) close() {
	for node, agent := range b.processes {
		if n := strings.Count(agent.Output(), "Dropping event"); n > 0 {
			log.Printf("  %s dropped %d events on the way to its client, which may include its own events", nodeName(node), n)
		}
	}
	b.serfCluster.close()
}
