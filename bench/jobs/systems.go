package main

import (
	"fmt"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// system is a queue of stored jobs. Its name is also that in roles.py.
type system string

const (
	parley    system = "parley"
	shared    system = "shared" // Parley with --outbox-at
	jetStream system = "jetstream"
	redis     system = "redis"
)

var systems = []system{parley, shared, jetStream, redis}

func (s system) String() string { return string(s) }

// slowDisk delays each sync of a server by 1 ms. The filter leaves its other system calls untraced.
var slowDisk = rig.Wrapper{"strace", "--daemonize", "--follow-forks", "--seccomp-bpf", "--output=/dev/null", "-qq",
	"--trace=fsync,fdatasync", "--inject=fsync,fdatasync:delay_enter=1ms"}

// servers are the processes of a system, and the arguments with which roles.py reaches them.
type servers struct {
	processes              []*rig.Process
	forProducer, forWorker []string
}

func (s system) start(r *rig.Rig, disk rig.Wrapper) servers {
	switch s {
	case shared:
		return startSharedAgents(r, disk)
	case jetStream:
		return startJetStream(r, disk)
	case redis:
		return startRedis(r, disk)
	}
	return startAgents(r, disk)
}

func startAgents(r *rig.Rig, disk rig.Wrapper) servers {
	cluster := r.NewCluster(rig.Secured)
	sender := cluster.StartAgent(rig.AgentConfig{Name: "a", Flags: []string{"--data-dir", r.NewDir()}, Wrapper: disk})
	member := cluster.StartAgent(rig.AgentConfig{Name: "b", Flags: []string{"--data-dir", r.NewDir()}, Wrapper: disk})
	return servers{
		processes:   []*rig.Process{sender.Process, member.Process},
		forProducer: []string{sender.Socket, r.Parley()},
		forWorker:   []string{member.Socket, r.Parley()},
	}
}

func startSharedAgents(r *rig.Rig, disk rig.Wrapper) servers {
	cluster := r.NewCluster(rig.Secured)
	config := func(name string) rig.AgentConfig {
		return rig.AgentConfig{Name: name, Flags: []string{"--data-dir", r.NewDir(), "--outbox-at", "host"}, Wrapper: disk}
	}
	host := cluster.StartAgent(config("host"))
	sender := cluster.StartAgent(config("a"))
	member := cluster.StartAgent(config("b"))
	return servers{
		processes:   []*rig.Process{host.Process, sender.Process, member.Process},
		forProducer: []string{sender.Socket, r.Parley()},
		forWorker:   []string{member.Socket, r.Parley()},
	}
}

func startJetStream(r *rig.Rig, disk rig.Wrapper) servers {
	addr, _ := rig.FreeAddr()
	settings := fmt.Sprintf("jetstream { store_dir: %q, sync_interval: always }", r.NewDir())
	return oneServer(r.StartNATS(addr, settings, disk), "nats://"+addr)
}

func startRedis(r *rig.Rig, disk rig.Wrapper) servers {
	addr, port := rig.FreeAddr()
	server := r.Start(disk.Wrap(r.Command("redis-server", "--bind", "127.0.0.1", "--port", port, "--dir", r.NewDir(),
		"--save", "", "--appendonly", "yes", "--appendfsync", "always")))
	server.AwaitOutput("Ready to accept connections")
	return oneServer(server, "redis://"+addr)
}

func oneServer(server *rig.Process, url string) servers {
	return servers{processes: []*rig.Process{server}, forProducer: []string{url}, forWorker: []string{url}}
}
