package main

import (
	"crypto/rand"
	"encoding/base64"
	"os/exec"
	"reflect"
	"strings"
	"sync"
	"time"

	serf "github.com/hashicorp/serf/client"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// serfCluster is Serf agents with default settings and encrypted gossip, each with an RPC client.
type serfCluster struct {
	processes  []*rig.Process
	clients    []*serf.RPCClient
	hosts      []rig.Host
	responders sync.WaitGroup
}

func startSerf(r *rig.Rig) *serfCluster {
	program := strings.TrimSpace(string(rig.Must(exec.Command("go", "tool", "-n", "serf").Output()))) // the version in go.mod
	key := make([]byte, 32)
	rig.Must(rand.Read(key))
	c, lan := new(serfCluster), r.NewNetwork()
	var join []string
	for i := range *nodes {
		host := lan.AddHost()
		args := append([]string{"agent", "-node", nodeName(i), "-bind", host.Addr, "-encrypt", base64.StdEncoding.EncodeToString(key)}, join...)
		if i >= firstTagged() {
			args = append(args, "-tag", "role=web")
		}
		if i == 0 {
			join = []string{"-join", host.Addr}
		}
		agent := r.Start(host.Enter().Wrap(r.Command(program, args...)))
		agent.AwaitOutput("Log data will now stream in")
		var local *serf.RPCClient
		host.Do(func() { local = rig.Must(serf.NewRPCClient("127.0.0.1:7373")) })
		c.respond(local)
		c.processes, c.clients = append(c.processes, agent), append(c.clients, local)
		c.hosts = append(c.hosts, host)
	}
	for _, local := range c.clients {
		rig.Await("Serf's member list", func() bool {
			if len(rig.Must(local.Members())) == *nodes {
				return true
			}
			// An agent that has missed the gossip about a join would wait up to 30 s for its next state exchange.
			rig.Must(local.Join([]string{c.hosts[0].Addr}, false))
			return false
		})
	}
	return c
}

// respond echoes queries over RPC until the client is closed. An event handler script would add a process for each.
func (c *serfCluster) respond(local *serf.RPCClient) {
	events := make(chan map[string]any, 64)
	rig.Must(local.Stream("query:echo", events))
	c.responders.Go(func() {
		for event := range events {
			id := reflect.ValueOf(event["ID"]).Convert(reflect.TypeFor[uint64]()).Uint() // msgpack decodes it as any integer type
			_ = local.Respond(id, payload)                                               // the asker counts a missing reply
		}
	})
}

func (c *serfCluster) agents() []*rig.Process { return c.processes }

// warmRepeats is 1, because the gossip of consecutive queries would share packets.
func (c *serfCluster) warmRepeats() int { return 1 }

func (c *serfCluster) query(asker int, toTenth bool) (last time.Duration, replies int) {
	responses := make(chan serf.NodeResponse, *nodes)
	query, expected := serf.QueryParam{Name: "echo", Payload: payload, RespCh: responses}, *nodes
	if toTenth {
		query.FilterTags, expected = map[string]string{"role": "web"}, *nodes-firstTagged()
	}
	start := time.Now()
	rig.Check(c.clients[asker].Query(&query))
	for range responses { // Serf itself would wait for the query's timeout, because it does not know who will reply
		last, replies = time.Since(start), replies+1
		if replies == expected {
			break
		}
	}
	return last, replies
}

func (c *serfCluster) close() {
	for _, local := range c.clients {
		_ = local.Close() // the agents are killed next
	}
	c.responders.Wait()
}
