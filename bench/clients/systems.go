package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// Names of the systems. The ratios are to twoNATS.
const (
	agents        = "agents"
	securedAgents = "secured"
	twoNATS       = "nats2"
	oneNATS       = "nats1"
)

var systemNames = []string{agents, securedAgents, twoNATS, oneNATS}

// Where the echo service answers.
const (
	serviceNode  = "b"
	serviceGroup = "@echo"
	serviceTopic = "echo"
)

// system is what client programs connect to.
type system struct {
	name, title string
	protocol    string    // "parley" or "nats"
	addrs       [2]string // of the caller's side, and of the service's
	processes   []*exec.Cmd
}

func (b *bench) startSystem(name string) (s *system) {
	switch name {
	case agents:
		s = b.startAgents(name, "two agents")
	case securedAgents:
		s = b.startAgents(name, "secured agents")
	case twoNATS:
		s = b.startNATS(name, "two NATS servers", 2)
	case oneNATS:
		s = b.startNATS(name, "one NATS server", 1)
	default:
		log.Fatalf("there is no system %q; choose among %s", name, strings.Join(systemNames, ", "))
	}
	b.children = append(b.children, s.processes...)
	return s
}

func (b *bench) startAgents(name, title string) *system {
	s := &system{name: name, title: title, protocol: "parley"}
	dir := filepath.Join(b.dir, name)
	check(os.Mkdir(dir, 0o700))
	parley := func(args ...string) *exec.Cmd {
		cmd := b.command(b.parley, args...)
		cmd.Dir, cmd.Stderr = dir, nil
		cmd.Env = []string{"PARLEY_SOCKET_DIR=" + dir, "XDG_CONFIG_HOME=" + dir}
		return cmd
	}
	nodes := []string{"a", serviceNode}
	if name == securedAgents {
		check(parley("ca", "init").Run())
		check(parley(append([]string{"ca", "issue"}, nodes...)...).Run())
	}
	var join []string
	for i, node := range nodes {
		args := []string{"agent", "--name", node, "--bind", "127.0.0.1:0"}
		if name == securedAgents {
			args = append(args, "--identity", node)
		}
		agent := parley(append(args, join...)...)
		check(agent.Start())
		s.processes, s.addrs[i] = append(s.processes, agent), filepath.Join(dir, node+".sock")
		join = []string{"--join", awaitAgent(func() *exec.Cmd { return parley("info", "--json", "--agent", node) })}
	}
	return s
}

// awaitAgent returns the gossip address of an agent, once it is ready.
func awaitAgent(info func() *exec.Cmd) string {
	for range 300 {
		var state struct {
			Addr     string `json:"addr"`
			NotReady bool   `json:"not_ready"`
		}
		if out, err := info().Output(); err == nil && json.Unmarshal(out, &state) == nil && !state.NotReady {
			return state.Addr
		}
		time.Sleep(100 * time.Millisecond)
	}
	log.Fatal("an agent has not become ready")
	return ""
}

func (b *bench) startNATS(name, title string, servers int) *system {
	s := &system{name: name, title: title, protocol: "nats"}
	args := []string{"nats"}
	for i := range servers {
		cmd := b.command(must(os.Executable()), args...)
		clients, route, _ := strings.Cut(start(cmd), " ")
		s.processes, s.addrs[i], s.addrs[1] = append(s.processes, cmd), clients, clients
		args = append(args, route)
	}
	return s
}

// runNATS runs a server with the default settings, in a cluster with the server whose route is given.
// It prints its addresses for clients and for routes.
func runNATS(route []string) {
	o := server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoLog: true}
	o.Cluster = server.ClusterOpts{Name: "bench", Host: "127.0.0.1", Port: server.RANDOM_PORT}
	if len(route) > 0 {
		o.Routes = server.RoutesFromStr("nats://" + route[0])
	}
	s := must(server.NewServer(&o))
	s.Start()
	if !s.ReadyForConnections(time.Minute) {
		log.Fatal("the NATS server does not start")
	}
	fmt.Println(s.Addr(), s.ClusterAddr())
	s.WaitForShutdown()
}
