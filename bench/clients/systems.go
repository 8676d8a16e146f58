package main

import "github.com/parley-mesh/parley/bench/internal/rig"

// system is what client programs connect to.
type system int

const (
	agents system = iota
	securedAgents
	twoNATS
	oneNATS
	systemCount
)

func (s system) String() string { return [systemCount]string{"agents", "secured", "nats2", "nats1"}[s] }

// Where the echo service answers.
const (
	serviceNode  = "b"
	serviceGroup = "@echo"
	serviceTopic = "echo"
)

// servers are a system that runs.
type servers struct {
	system                  system
	protocol                string // "parley" or "nats"
	callerAddr, serviceAddr string
	processes               []*rig.Process // the caller's agent or server is first
	service                 *rig.Process   // the current echo service
}

func (s system) start(r *rig.Rig) *servers {
	switch s {
	case agents:
		return s.startAgents(r.NewCluster(rig.Open))
	case securedAgents:
		return s.startAgents(r.NewCluster(rig.Secured))
	case twoNATS:
		return startTwoNATS(r)
	}
	addr, _ := rig.FreeAddr()
	return &servers{system: oneNATS, protocol: "nats", callerAddr: addr, serviceAddr: addr, processes: []*rig.Process{r.StartNATS(addr, "", nil)}}
}

func (s system) startAgents(cluster *rig.Cluster) *servers {
	a := cluster.StartAgent(rig.AgentConfig{Name: "a"})
	b := cluster.StartAgent(rig.AgentConfig{Name: serviceNode})
	return &servers{system: s, protocol: "parley", callerAddr: a.Socket, serviceAddr: b.Socket, processes: []*rig.Process{a.Process, b.Process}}
}

func startTwoNATS(r *rig.Rig) *servers {
	callerAddr, _ := rig.FreeAddr()
	seed, _ := rig.FreeAddr()
	a := r.StartNATS(callerAddr, rig.NATSCluster(seed, seed), nil)
	serviceAddr, _ := rig.FreeAddr()
	routeAddr, _ := rig.FreeAddr()
	b := r.StartNATS(serviceAddr, rig.NATSCluster(routeAddr, seed), nil)
	b.AwaitOutput("Route connection created")
	return &servers{system: twoNATS, protocol: "nats", callerAddr: callerAddr, serviceAddr: serviceAddr, processes: []*rig.Process{a, b}}
}
