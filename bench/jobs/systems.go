package main

import (
	"fmt"
	"path/filepath"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/bench/jobs/roles"
)

// system is a queue of stored jobs. Its name is also that in roles.py.
type system string

const (
	embedded  system = "embedded" // Parley without agents
	parley    system = "parley"
	shared    system = "shared" // Parley with --outbox-at
	jetStream system = "jetstream"
	redis     system = "redis"
)

var systems = []system{embedded, parley, shared, jetStream, redis}

func (s system) String() string { return string(s) }

// servers are the processes of a system by name, and the settings with which the producer and the worker reach them.
type servers struct {
	processes              map[string]*rig.Process
	forProducer, forWorker roles.Config
}

// wrapperFor returns the wrapper of the named server.
type wrapperFor func(name string) rig.Wrapper

func (s system) start(r *rig.Rig, wrapper wrapperFor) servers {
	switch s {
	case embedded:
		return prepareNodes(r)
	case shared:
		return startAgents(r, wrapper, []string{"host", "a", "b"}, "--outbox-at", "host")
	case jetStream:
		return startJetStream(r, wrapper)
	case redis:
		return startRedis(r, wrapper)
	}
	return startAgents(r, wrapper, []string{"a", "b"})
}

// prepareNodes starts no process, because the producer and the worker are the nodes.
func prepareNodes(r *rig.Rig) servers {
	identities := r.NewDir()
	rig.Check(rig.IssueIdentities(identities, "a", "b"))
	seed, _ := rig.FreeAddr()
	node := func(name string) roles.Config {
		identity := filepath.Join(identities, name)
		return roles.Config{Driver: roles.Embedded, Addr: seed, IsSeed: name == "a", Identity: identity, DataDir: r.NewDir()}
	}
	return servers{forProducer: node("a"), forWorker: node("b")}
}

// startAgents starts the named agents. The producer uses agent a, and the worker uses agent b.
func startAgents(r *rig.Rig, wrapper wrapperFor, names []string, flags ...string) servers {
	cluster := r.NewCluster(rig.Secured)
	processes, configs := make(map[string]*rig.Process), make(map[string]roles.Config)
	for _, name := range names {
		agentFlags := append([]string{"--data-dir", r.NewDir()}, flags...)
		agent := cluster.StartAgent(rig.AgentConfig{Name: name, Flags: agentFlags, Wrapper: wrapper(name)})
		processes[name] = agent.Process
		configs[name] = roles.Config{Driver: roles.Agent, Addr: agent.Socket, Program: r.Parley()}
	}
	return servers{processes: processes, forProducer: configs["a"], forWorker: configs["b"]}
}

// peerServer is the name of the only server of JetStream or Redis.
const peerServer = "server"

func startJetStream(r *rig.Rig, wrapper wrapperFor) servers {
	addr, _ := rig.FreeAddr()
	settings := fmt.Sprintf("jetstream { store_dir: %q, sync_interval: always }", r.NewDir())
	server := r.StartNATS(addr, settings, wrapper(peerServer))
	return oneServer(server, roles.Config{Driver: roles.JetStream, Addr: "nats://" + addr})
}

func startRedis(r *rig.Rig, wrapper wrapperFor) servers {
	addr, port := rig.FreeAddr()
	server := r.Start(wrapper(peerServer).Wrap(r.Command("redis-server", "--bind", "127.0.0.1", "--port", port, "--dir", r.NewDir(),
		"--save", "", "--appendonly", "yes", "--appendfsync", "always")))
	server.AwaitOutput("Ready to accept connections")
	return oneServer(server, roles.Config{Driver: roles.Redis, Addr: "redis://" + addr})
}

func oneServer(server *rig.Process, config roles.Config) servers {
	return servers{processes: map[string]*rig.Process{peerServer: server}, forProducer: config, forWorker: config}
}
