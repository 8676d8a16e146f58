package main

import (
	"context"
	"log"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/client"
)

// parleyCluster is secured agents with default settings, each with a Go client.
type parleyCluster struct {
	processes []*rig.Process
	clients   []*client.Client
	hosts     []rig.Host
}

func startParley(r *rig.Rig) *parleyCluster {
	ctx := context.Background()
	c, agents, lan := new(parleyCluster), r.NewCluster(rig.Secured), r.NewNetwork()
	for i := range *nodes {
		host := lan.AddHost()
		config := rig.AgentConfig{Name: nodeName(i), Bind: host.Addr + ":7946", Wrapper: host.Enter()}
		if i >= firstTagged() {
			config.Flags = []string{"--tag", "role=web"}
		}
		agent := agents.StartAgent(config)
		local := rig.Must(client.New(client.Config{Socket: agent.Socket}))
		rig.Must(local.Listen(ctx, "echo", func(_ context.Context, m client.Message) ([]byte, error) { return m.Body, nil }))
		c.processes, c.clients = append(c.processes, agent.Process), append(c.clients, local)
		c.hosts = append(c.hosts, host)
	}
	for _, local := range c.clients {
		rig.Await("Parley's member list", func() bool { return len(rig.Must(local.Members(ctx))) == *nodes })
	}
	return c
}

func (c *parleyCluster) agents() []*rig.Process { return c.processes }

func (c *parleyCluster) warmRepeats() int { return 50 }

func (c *parleyCluster) query(asker int, toTenth bool) (last time.Duration, replies int) {
	group := client.AllNodes
	if toTenth {
		group = "@role=web"
	}
	start := time.Now()
	for _, err := range c.clients[asker].RequestAll(context.Background(), group, "echo", payload) {
		if err != nil {
			log.Print(err)
			continue
		}
		last, replies = time.Since(start), replies+1
	}
	return last, replies
}

func (c *parleyCluster) close() {
	for _, local := range c.clients {
		_ = local.Close() // the agents are killed next
	}
}
