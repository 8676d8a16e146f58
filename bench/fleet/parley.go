package main

import (
	"context"
	"encoding/json"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/client"
)

const (
	handlerTopic = "cmd"
	mapName      = "flags"
)

// parleyFleet is a cluster from "parley init", whose devices share one reusable invitation.
type parleyFleet struct {
	t                                    *trial
	cluster                              *rig.Cluster
	invitation                           string // of the devices
	adminInvitation, collectorInvitation string
	clients                              map[*node]*client.Client
	crowd                                *crowd // nil without lightweight leaves
}

func newParleyFleet(t *trial) *parleyFleet {
	f := &parleyFleet{t: t, cluster: t.rig.NewCluster(rig.Open), clients: make(map[*node]*client.Client)}
	config := "[[handler]]\ntopic = \"" + handlerTopic + "\"\nexec = \"cat\"\n"
	rig.Check(os.WriteFile(f.cluster.Path("agent.toml"), []byte(config), 0o600))
	return f
}

// startAgent runs a parley command that starts an agent, with the flags that all agents have.
func (f *parleyFleet) startAgent(n *node, verb string, args ...string) {
	_ = os.Remove(f.cluster.Path(n.name + ".ready")) // a killed agent leaves it behind
	common := []string{verb, "--data-dir", n.name, "--ready-file", n.name + ".ready", "--config", "agent.toml", "--map", mapName}
	n.start(f.t.rig, f.cluster.Command(slices.Concat(common, args)...))
}

func (f *parleyFleet) isReady(n *node) bool {
	_, err := os.Stat(f.cluster.Path(n.name + ".ready"))
	return err == nil
}

func (f *parleyFleet) awaitReady(n *node) {
	rig.Await(n.name, func() bool { return f.isReady(n) || !n.process.Runs() })
	n.process.AwaitOutput("") // fails with the log if the agent has exited
}

func (f *parleyFleet) startServers() {
	first := f.t.servers[0]
	f.startAgent(first, "init", "--ca", "ca", "--out", "invitations", "s1", "s2", "s3")
	f.awaitReady(first)
	for _, s := range f.t.servers[1:] {
		f.startServer(s)
	}
	f.invitation = f.invite("dev-*")
	rig.Check(os.WriteFile(f.cluster.Path("devices.invitation"), []byte(f.invitation), 0o600))
	// These come first, since each later change of the charter keeps a large crowd busy.
	f.adminInvitation, f.collectorInvitation = f.invite("admin"), f.invite("collector")
	rig.Run(f.cluster.Command("map", "set", "--agent", first.name, mapName, "level", "1"))
	f.collect(first, "readings.*")
}

func (f *parleyFleet) startServer(s *node) {
	f.startAgent(s, "agent", "--join", "file:invitations/"+s.name+"/invitation")
	f.awaitReady(s)
}

// invite returns the invitations for some names or patterns.
func (f *parleyFleet) invite(names ...string) string {
	args := append([]string{"ca", "invite", "--agent", "s1", "--ca", "ca", "--timeout", "100s"}, names...)
	return strings.TrimSpace(rig.Run(f.cluster.Command(args...)))
}

func (f *parleyFleet) launch(device *node) {
	f.startAgent(device, "agent", "--name", device.name, "--join", "file:devices.invitation")
}

func (f *parleyFleet) subscribe(n *node, pattern string, handle func(context.Context, client.Message) error, options ...client.ListenOption) {
	config := client.Config{Socket: f.cluster.Path(n.name + ".sock"), Timeout: f.t.timeout, Logger: slog.New(slog.DiscardHandler)}
	f.clients[n] = rig.Must(client.New(config))
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	rig.Must(f.clients[n].Subscribe(ctx, pattern, handle, options...))
}

func (f *parleyFleet) collect(n *node, pattern string) {
	f.subscribe(n, pattern, func(_ context.Context, m client.Message) error {
		f.t.arrivals.add(m.Topic)
		return nil
	}, client.OnLagged(func(missed int) { f.t.arrivals.dropped.Add(int64(missed)) }))
}

func (f *parleyFleet) attach(device *node) {
	f.subscribe(device, "config."+device.name, func(context.Context, client.Message) error { return nil })
}

func (f *parleyFleet) detach(device *node) {
	_ = f.clients[device].Close()
	delete(f.clients, device)
}

// startCollector adds a member that takes no leaves, so that its memory and file descriptors are those of a collector.
func (f *parleyFleet) startCollector() *node {
	collector := &node{name: "collector", host: f.t.internet.AddHost()}
	f.startAgent(collector, "agent", "--max-leaves", "0", "--join", f.collectorInvitation)
	f.awaitReady(collector)
	f.collect(collector, "fleet.*")
	return collector
}

// retire shuts a member down. The nodes that run the commands forget it, or their queries would report it as missing.
func (f *parleyFleet) retire(member *node) {
	f.detach(member)
	member.shutDown()
	for _, at := range []*node{f.t.servers[1], f.t.devices[0]} {
		forget := []string{"members", "--forget", "--name", member.name, "--agent", at.name, "--timeout", f.t.timeout.String()}
		until(f.t.timeout, func() bool { return f.cluster.Command(forget...).Run() == nil }) // it fails while the member is listed as alive
	}
}

func (f *parleyFleet) publish(device *node, prefix string) error {
	_, err := f.clients[device].Publish(context.Background(), prefix+"."+device.name, reading)
	return err
}

func (f *parleyFleet) idleConnections() int64 { return 2 }

// guestsOf returns how many leaves have a server as a home.
func (f *parleyFleet) guestsOf(server *node) int {
	var info struct {
		Guests int `json:"guests"`
	}
	text := rig.Run(f.cluster.Command("info", "--json", "--agent", server.name, "--timeout", "1m"))
	rig.Check(json.Unmarshal([]byte(text), &info))
	return info.Guests
}

// countFailures returns how often the first server has logged the failure of a leaf.
func (f *parleyFleet) countFailures() (count int) {
	for line := range strings.Lines(f.t.servers[0].process.Output()) {
		if strings.Contains(line, "member failed") && strings.Contains(line, "leaf=true") {
			count++
		}
	}
	return count
}

func (f *parleyFleet) close() {
	for n := range f.clients {
		f.detach(n)
	}
	if f.crowd != nil {
		f.crowd.close()
	}
}
