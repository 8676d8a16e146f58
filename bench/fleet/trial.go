package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// plan describes a fleet.
type plan struct {
	agents int // real agents, or NATS leaf nodes
	crowd  int // lightweight leaves
	isNATS bool
}

func (p plan) String() string {
	switch {
	case p.isNATS:
		return fmt.Sprint("NATS ", p.agents)
	case p.crowd > 0:
		return fmt.Sprintf("%d + %d", p.agents, p.crowd)
	}
	return fmt.Sprint(p.agents)
}

// system is Parley or NATS.
type system interface {
	// startServers returns when the three servers form a cluster, and the first has subscribed to the readings.
	startServers()

	// launch starts a device's process, and does not wait. isReady reports whether it has connected since.
	launch(device *node)
	isReady(device *node) bool

	// attach connects a client to a device that is ready, and subscribes it to the device's own topic.
	attach(device *node)

	// detach closes that client.
	detach(device *node)

	// startCollector returns when a node has subscribed to the topics "fleet.NAME". It returns that node.
	startCollector() *node

	// publish has a device publish a reading on the topic PREFIX.NAME.
	publish(device *node, prefix string) error

	// idleConnections is how many TCP connections a device has once the unused ones have closed.
	idleConnections() int64

	close()
}

// reading is the body of each published message.
var reading = make([]byte, 64)

// trial is a running fleet.
type trial struct {
	plan
	options
	rig      *rig.Rig
	internet *rig.Internet
	results  *results
	begun    time.Time

	system           system
	parley           *parleyFleet // nil for NATS
	servers, devices []*node
	arrivals         arrivals

	idleLeaf, idleServers cost // per second; zero before the idle step
}

func runTrial(r *rig.Rig, p plan, o options, results *results) {
	t := &trial{plan: p, options: o, rig: r, internet: r.NewInternet(), results: results, begun: time.Now()}
	for i := range 3 {
		t.servers = append(t.servers, &node{name: fmt.Sprint("s", i+1), host: t.internet.AddHost()})
	}
	for i := range p.agents {
		t.devices = append(t.devices, &node{name: fmt.Sprint("dev-", i), host: t.internet.AddFirewalledHost()})
	}
	if p.isNATS {
		t.system = newNATSFleet(t)
	} else {
		t.parley = newParleyFleet(t)
		t.system = t.parley
	}
	defer t.system.close()
	defer t.keepLogs()
	t.system.startServers()
	t.enroll()
	for _, s := range o.steps {
		if s.comparesNATS || !p.isNATS {
			s.run(t)
		}
	}
}

// put records a cell, and logs it as progress.
func (t *trial) put(table, title, cell string) {
	t.results.put(table, title, t.plan.String(), cell)
	t.logf("%s: %s = %s", table, title, cell)
}

func (t *trial) logf(format string, args ...any) {
	log.Printf("[%s, %3.0f s] %s", t.plan, time.Since(t.begun).Seconds(), fmt.Sprintf(format, args...))
}

func (t *trial) newMeter() *meter { return newMeter(slices.Concat(t.servers, t.devices)) }

// putLeafCost records the mean cost of devices, without what they would have used in the same time when idle.
func (t *trial) putLeafCost(title string, m *meter, devices ...*node) {
	t.putCostAtLeaf(title, m.mean(devices...).minus(t.idleLeaf.times(m.seconds())))
}

func (t *trial) putCostAtLeaf(title string, c cost) {
	t.put(atLeaf, title+": KB", format(c.bytes/1e3))
	t.put(atLeaf, title+": CPU ms", format(c.cpuSeconds*1e3))
}

// putServerCost is putLeafCost for the sum of the servers.
func (t *trial) putServerCost(title string, m *meter) {
	c := m.sum(t.servers...).minus(t.idleServers.times(m.seconds()))
	t.put(atServers, title+": MB", format(c.bytes/1e6))
	t.put(atServers, title+": CPU s", format(c.cpuSeconds))
}

// putTime records how long it took since begun until isDone was true, or that it was still false after limit.
func (t *trial) putTime(title string, begun time.Time, limit time.Duration, isDone func() bool) {
	cell := fmt.Sprintf("over %.0f", limit.Seconds())
	if until(limit-time.Since(begun), isDone) {
		cell = format(time.Since(begun).Seconds())
	}
	t.put(inFleet, title+": s", cell)
}

// until polls isDone for up to limit, less often as time passes, and returns its last result.
func until(limit time.Duration, isDone func() bool) bool {
	for begun := time.Now(); !isDone(); {
		waited := time.Since(begun)
		if waited > limit {
			return false
		}
		time.Sleep(min(20*time.Millisecond+waited/20, time.Second))
	}
	return true
}

// bystanders returns the devices other than actor.
func (t *trial) bystanders(actor *node) []*node {
	return slices.DeleteFunc(slices.Clone(t.devices), func(d *node) bool { return d == actor })
}

// leaves returns the size of the fleet.
func (t *trial) leaves() int { return len(t.devices) + t.crowd }

func (t *trial) keepLogs() {
	for _, n := range slices.Concat(t.servers, t.devices[:minAgents-1]) {
		if n.process == nil {
			continue
		}
		var text strings.Builder
		for _, p := range append(n.earlier, n.process) {
			text.WriteString(p.Output())
		}
		t.keepLog(n.name, text.String())
	}
}

func (t *trial) keepLog(name, text string) {
	if t.logs == "" {
		return
	}
	dir := filepath.Join(t.logs, t.plan.String())
	rig.Check(os.MkdirAll(dir, 0o755))
	rig.Check(os.WriteFile(filepath.Join(dir, name+".log"), []byte(text), 0o644))
}

// arrivals counts the distinct topics on which the collectors have received a reading.
type arrivals struct {
	mu     sync.Mutex
	topics map[string]bool

	dropped atomic.Int64 // readings that were reported as missed
}

func (a *arrivals) add(topic string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.topics == nil {
		a.topics = make(map[string]bool)
	}
	a.topics[topic] = true
}

func (a *arrivals) reset() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.topics = nil
	a.dropped.Store(0)
}

func (a *arrivals) count() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.topics)
}
