package main

import (
	"cmp"
	"fmt"
	"log"
	"strings"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// trial is a row's cluster of agents, and one of NATS servers with the same shape.
type trial struct {
	row             row
	cluster         *rig.Cluster
	agents, servers meter
}

func startTrial(r *rig.Rig, row row) *trial {
	t := &trial{row: row, cluster: r.NewCluster(rig.Secured)}
	t.agents.processes = startAgents(r, t.cluster, row)
	if row.leaf != savingLeaf {
		t.servers.processes = startNATS(r, row)
	}
	return t
}

// startAgents returns the processes to measure.
func startAgents(r *rig.Rig, cluster *rig.Cluster, row row) (members []*rig.Process) {
	lan := r.NewNetwork()
	start := func(name string, flags ...string) *rig.Process {
		h := lan.AddHost()
		flags = append(flags, "--profile", row.profile, "--data-dir", r.NewDir())
		return cluster.StartAgent(rig.AgentConfig{Name: name, Bind: h.Addr + ":7946", Flags: flags, Wrapper: h.Enter()}).Process
	}
	for i := range row.members {
		members = append(members, start(fmt.Sprint("node", i+1)))
	}
	switch row.leaf {
	case plainLeaf:
		return []*rig.Process{start("leaf", "--leaf")}
	case savingLeaf:
		return []*rig.Process{start("leaf", "--leaf", "--save-power")}
	}
	return members
}

// startNATS returns the processes to measure.
func startNATS(r *rig.Rig, row row) (members []*rig.Process) {
	const clientPort, routePort, leafPort = ":4222", ":6222", ":7422"
	lan := r.NewNetwork()
	var seed string
	for i := range row.members {
		h := lan.AddHost()
		seed = cmp.Or(seed, h.Addr)
		var settings string
		if row.members > 1 {
			settings = rig.NATSCluster(h.Addr+routePort, seed+routePort)
		}
		if row.leaf != noLeaf {
			settings += fmt.Sprintf("leafnodes { listen: %q }", h.Addr+leafPort)
		}
		member := r.StartNATS(h.Addr+clientPort, settings, h.Enter())
		if i > 0 {
			member.AwaitOutput("Route connection created")
		}
		members = append(members, member)
	}
	if row.leaf == noLeaf {
		return members
	}
	h := lan.AddHost()
	leaf := r.StartNATS(h.Addr+clientPort, fmt.Sprintf("leafnodes { remotes: [{url: %q}] }", "nats://"+seed+leafPort), h.Enter())
	leaf.AwaitOutput("Leafnode connection created")
	return []*rig.Process{leaf}
}

// checkAllAlive ends the run if the cluster has lost a node, which would have idled too well.
func (t *trial) checkAllAlive() {
	nodes := t.row.members
	if t.row.leaf != noLeaf {
		nodes++
	}
	list := rig.Run(t.cluster.Command("members", "--json", "--agent", "node1"))
	if alive := strings.Count(list, `"status":"alive"`); alive != nodes {
		log.Panicf("row %s: %d of %d nodes are alive at the end:\n%s", t.row, alive, nodes, list)
	}
}
