package main

import (
	"os/exec"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// node is a host with one server, leaf or command, which may be restarted.
type node struct {
	name    string
	host    rig.Host
	process *rig.Process // the latest; nil before the first start
	earlier []*rig.Process
}

func (n *node) start(r *rig.Rig, cmd *exec.Cmd) {
	if n.process != nil {
		n.earlier = append(n.earlier, n.process)
	}
	n.process = r.Start(n.host.Enter().Wrap(cmd))
}

// shutDown stops the process gracefully.
func (n *node) shutDown() {
	n.process.Signal(syscall.SIGTERM)
	rig.Await("the shutdown of "+n.name, func() bool { return !n.process.Runs() })
}

// cost is what a node has used.
type cost struct {
	bytes      float64 // of IP packets, in and out together
	cpuSeconds float64
}

func (c cost) plus(other cost) cost {
	return cost{c.bytes + other.bytes, c.cpuSeconds + other.cpuSeconds}
}

func (c cost) times(factor float64) cost { return cost{c.bytes * factor, c.cpuSeconds * factor} }

func (c cost) minus(other cost) cost { return c.plus(other.times(-1)) }

// used returns the node's cost since its host was created.
func (n *node) used() cost {
	cpu := rig.Sum(n.earlier, (*rig.Process).TotalCPU)
	if n.process != nil {
		cpu += n.process.TotalCPU()
	}
	return cost{float64(n.host.Traffic()), cpu.Seconds()}
}

func (n *node) privateMiB() float64 { return float64(n.process.PrivateMemory()) / (1 << 20) }

// meter measures the cost of some nodes from its creation on.
type meter struct {
	begun  time.Time
	before map[*node]cost
}

func newMeter(nodes []*node) *meter {
	m := &meter{begun: time.Now(), before: make(map[*node]cost)}
	for _, n := range nodes {
		m.before[n] = n.used()
	}
	return m
}

func (m *meter) seconds() float64 { return time.Since(m.begun).Seconds() }

// sum returns the total cost of nodes so far.
func (m *meter) sum(nodes ...*node) (total cost) {
	for _, n := range nodes {
		total = total.plus(n.used().minus(m.before[n]))
	}
	return total
}

// mean returns the mean cost of nodes so far.
func (m *meter) mean(nodes ...*node) cost { return m.sum(nodes...).times(1 / float64(len(nodes))) }
