package main

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

const (
	topic        = "jobs"
	group        = "@workers"
	backlogGroup = "@later" // has no worker while it is being filled
)

var serverNames = []string{"a", "b", "c"}

// outbox is a secured cluster with a replicated outbox.
type outbox struct {
	cluster *rig.Cluster
	agents  map[string]rig.Agent
	clients map[string]*client.Client

	network *rig.Network // nil if the agents use loopback
	hosts   map[string]rig.Host
}

func startOutbox(r *rig.Rig) *outbox { return startOutboxIn(r, nil) }

// startOutboxIn gives each agent a separate host in network, unless that is nil.
func startOutboxIn(r *rig.Rig, network *rig.Network) *outbox {
	o := &outbox{cluster: r.NewCluster(rig.Secured), agents: make(map[string]rig.Agent), clients: make(map[string]*client.Client)}
	o.network, o.hosts = network, make(map[string]rig.Host)
	for _, name := range serverNames {
		o.startAgent(name, "--data-dir", o.dataDir(name))
	}
	o.awaitHealthy()
	return o
}

func (o *outbox) dataDir(server string) string { return o.cluster.Path(server + ".data") }

func (o *outbox) startAgent(name string, flags ...string) {
	config := rig.AgentConfig{Name: name, Flags: append(flags, "--outbox-at", strings.Join(serverNames, ","), "--print", "off")}
	if o.network == nil {
		config.Bind, _ = rig.FreeAddr() // a restarted agent keeps its address
	} else {
		host := o.network.AddHost()
		o.hosts[name], config.Bind, config.Wrapper = host, host.Addr+":7946", host.Enter()
	}
	o.agents[name] = o.cluster.StartAgent(config)
}

// restart starts a server that has exited, and waits until all servers are current.
func (o *outbox) restart(server string) {
	o.agents[server] = o.cluster.RestartAgent(o.agents[server])
	o.awaitHealthy()
}

// client returns the client of an agent. For a new name, it starts an agent without a data directory.
func (o *outbox) client(agent string) *client.Client {
	if _, exists := o.agents[agent]; !exists {
		o.startAgent(agent)
	}
	if o.clients[agent] == nil {
		config := client.Config{Socket: o.agents[agent].Socket, Timeout: callTimeout, Logger: slog.New(slog.DiscardHandler)}
		o.clients[agent] = rig.Must(client.New(config))
	}
	return o.clients[agent]
}

func (o *outbox) close() {
	for _, c := range o.clients {
		_ = c.Close() // the ledger has accounted for the jobs
	}
}

// serverInfo is a part of "parley info --json".
type serverInfo struct {
	Replication replication.Status `json:"replication"`
	Stats       struct {
		Shared contents `json:"shared_outbox"`
	} `json:"stats"`
}

// contents is what the outbox holds.
type contents struct {
	Jobs        int `json:"pending"`
	JobBytes    int `json:"pending_bytes"`
	Results     int `json:"results"`
	ResultBytes int `json:"result_bytes"`
}

func (o *outbox) info(server string) (info serverInfo) {
	rig.Check(json.Unmarshal([]byte(rig.Run(o.cluster.Command("info", "--json", "--agent", server))), &info))
	return info
}

func (o *outbox) contents() contents { return o.info(o.awaitHealthy()).Stats.Shared }

// awaitHealthy waits until every server reports full redundancy, and returns the leader.
func (o *outbox) awaitHealthy() (leader string) {
	rig.Await("the replicated outbox", func() bool {
		for _, server := range serverNames {
			status := o.info(server).Replication
			if leader = status.Leader; leader == "" || status.FailureTolerance == 0 {
				time.Sleep(200 * time.Millisecond) // polling takes CPU time from the servers
				return false
			}
		}
		return true
	})
	return leader
}

func followersOf(leader string) []string {
	return slices.DeleteFunc(slices.Clone(serverNames), func(name string) bool { return name == leader })
}

// work starts a worker for a group on an agent.
func (o *outbox) work(agent, group string, handle func(body []byte) (result []byte)) *client.Listener {
	handler := func(_ context.Context, m client.Message) ([]byte, error) { return handle(m.Body), nil }
	return rig.Must(o.client(agent).Listen(context.Background(), topic, handler, client.InGroup(group), client.Slots(manyCallers)))
}

func (o *outbox) queue(where topology) *queue {
	producerAgent, workerAgent := "producer", "worker"
	if where == onFollowers {
		followers := followersOf(o.awaitHealthy())
		producerAgent, workerAgent = followers[0], followers[1]
	}
	producer := o.client(producerAgent)
	q := &queue{ledger: newLedger(), close: o.close}
	q.isEmpty = func() bool { return o.contents().Jobs == 0 }
	q.put = func(body []byte) error {
		_, err := producer.Put(context.Background(), group, topic, body)
		return err
	}
	o.work(workerAgent, group, func(body []byte) []byte {
		q.handle(body)
		return nil
	})
	for _, agent := range o.agents {
		q.processes = append(q.processes, agent.Process)
	}
	return q
}

// fill stores jobs for backlogGroup until it reaches the limit or the outbox is full, and returns their number.
func (o *outbox) fill(limit, size int, options ...client.CallOption) int {
	producer, body := o.client("producer"), make([]byte, size)
	var begun, stored atomic.Int64
	rig.Check(repeat(2*manyCallers, func() (bool, error) {
		if begun.Add(1) > int64(limit) {
			return false, nil
		}
		_, err := producer.Put(context.Background(), backlogGroup, topic, body, options...)
		if errors.Is(err, client.ErrBusy) {
			return false, nil
		}
		stored.Add(1)
		return true, err
	}))
	return int(stored.Load())
}
