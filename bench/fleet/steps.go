package main

import (
	"fmt"
	"log"
	"slices"
	"syscall"
	"time"
)

// step is one measurement on a running fleet.
type step struct {
	name         string
	run          func(*trial)
	comparesNATS bool
}

func (s step) String() string { return s.name }

// steps are in the order of their execution. Those that leave connections open come late, since the idle cost that is
// subtracted does not include such connections.
var steps = []step{
	{"idle", (*trial).idle, true},
	{"restart", (*trial).restart, true},
	{"sleep", (*trial).sleep, false},
	{"join", (*trial).sendWithJoin, false},
	{"publish", (*trial).firstPublish, true},
	{"revoke", (*trial).revoke, false},
	{"policy", (*trial).policy, false},
	{"invite", (*trial).invite, false},
	{"collect", (*trial).collect, true},
	{"recollect", (*trial).recollect, false},
	{"failover", (*trial).failover, false},
	{"commands", (*trial).commands, false},
}

const (
	// aftermath is how long a step keeps counting after its visible result, to include what follows in the background.
	aftermath = 3 * time.Second

	enrollLimit  = 5 * time.Minute
	collectLimit = 3 * time.Minute
)

// enroll starts the lightweight leaves, and then all devices concurrently. It restarts a device that exits, as a
// service manager would.
func (t *trial) enroll() {
	m := t.newMeter()
	if t.crowd > 0 {
		t.parley.startCrowd()
	}
	for _, d := range t.devices {
		t.system.launch(d)
	}
	exits := 0
	allReady := until(enrollLimit, func() bool {
		for _, d := range t.devices {
			if !d.process.Runs() {
				exits++
				t.system.launch(d)
			}
		}
		return !slices.ContainsFunc(t.devices, func(d *node) bool { return !t.system.isReady(d) })
	})
	if !allReady {
		log.Panicf("not all devices have joined within %v", enrollLimit)
	}
	t.put(inFleet, "enrollment: s", format(m.seconds()))
	t.put(inFleet, "enrollment: starts that failed", fmt.Sprint(exits+t.crowdStatus().FailedStarts))
	for _, d := range t.devices {
		t.system.attach(d)
	}
	time.Sleep(aftermath)
	t.putLeafCost("enrollment", m, t.devices...)
	t.putServerCost("enrollment", m)
	each := m.sum(t.servers...).times(1 / float64(t.leaves()))
	t.put(atServers, "enrollment, per leaf: KB", format(each.bytes/1e3))
	t.put(atServers, "enrollment, per leaf: CPU ms", format(each.cpuSeconds*1e3))
}

func (t *trial) idle() {
	until(t.settle, func() bool {
		return !slices.ContainsFunc(t.devices, func(d *node) bool { return d.host.Connections() > t.system.idleConnections() })
	})
	m := t.newMeter()
	crowdBefore := t.crowdCPU()
	time.Sleep(t.window)
	t.idleLeaf = m.mean(t.devices...).times(1 / m.seconds())
	t.idleServers = m.sum(t.servers...).times(1 / m.seconds())
	var leafMiB, serverCPU float64
	for _, d := range t.devices {
		leafMiB += d.privateMiB() / float64(len(t.devices))
	}
	for _, s := range t.servers {
		serverCPU = max(serverCPU, m.sum(s).cpuSeconds/m.seconds())
	}
	t.put(atLeaf, "idle: bytes per second", format(t.idleLeaf.bytes))
	t.put(atLeaf, "idle: CPU ms per second", format(t.idleLeaf.cpuSeconds*1e3))
	t.put(atLeaf, "idle: private MiB", format(leafMiB))
	t.put(atServers, "idle: KB per second", format(t.idleServers.bytes/1e3))
	t.put(atServers, "idle, busiest server: % of a CPU", format(100*serverCPU))
	t.put(atServers, "idle, largest server: private MiB", format(largestMiB(t.servers)))
	if t.crowd > 0 {
		t.put(inFleet, "idle, all lightweight leaves: % of a CPU", format(100*(t.crowdCPU()-crowdBefore).Seconds()/m.seconds()))
	}
}

func largestMiB(nodes []*node) (largest float64) {
	for _, n := range nodes {
		largest = max(largest, n.privateMiB())
	}
	return largest
}

// restart shuts one device down gracefully, and starts it again with its data directory.
func (t *trial) restart() {
	d := t.devices[1]
	whole := t.newMeter()
	t.system.detach(d)
	d.shutDown()
	start := newMeter([]*node{d})
	t.system.launch(d)
	if !until(enrollLimit, func() bool { return t.system.isReady(d) }) {
		log.Panicf("%s has not joined again:\n%s", d.name, d.process.Output())
	}
	t.system.attach(d)
	time.Sleep(aftermath)
	t.putLeafCost("its start", start, d)
	t.putLeafCost("an unrelated leaf restarts", whole, t.bystanders(d)...)
	t.putServerCost("a leaf restarts", whole)
}

// sleep suspends one device until it is listed as failed.
func (t *trial) sleep() {
	const untilFailed = 10 * time.Second
	d := t.devices[2]
	m := t.newMeter()
	d.process.Signal(syscall.SIGSTOP)
	time.Sleep(untilFailed)
	d.process.Signal(syscall.SIGCONT)
	time.Sleep(aftermath)
	t.putLeafCost("an unrelated leaf sleeps", m, t.bystanders(d)...)
}

func (t *trial) firstPublish() {
	d := t.devices[0]
	m, before := t.newMeter(), t.arrivals.count()
	if err := t.system.publish(d, "readings"); err != nil {
		t.logf("%s cannot publish: %v", d.name, err)
	}
	t.putTime("a first publish arrives", m.begun, t.timeout, func() bool { return t.arrivals.count() > before })
	time.Sleep(aftermath)
	t.putLeafCost("its first publish", m, d)
}

// collect has every leaf publish one reading to the same subscriber.
func (t *trial) collect() { t.collectAs("a collector", "all publish to one collector") }

// recollect repeats collect after a restart of the collector, which now finds the leaves as publishers.
func (t *trial) recollect() { t.collectAs("the restarted collector", "all publish to it again") }

func (t *trial) collectAs(name, title string) {
	t.awaitIdleCrowd()
	earlyBefore := t.crowdStatus().EarlyPublishes
	begun := time.Now()
	collector := t.system.startCollector()
	t.put(inFleet, name+" joins and subscribes: s", format(time.Since(begun).Seconds()))
	t.arrivals.reset()
	m, before := newMeter(append([]*node{collector}, t.servers...)), t.arrivals.count()
	if t.crowd > 0 {
		t.parley.crowd.publish(time.Duration(t.crowd) * time.Second / time.Duration(t.rate))
	}
	for _, d := range t.devices {
		if err := t.system.publish(d, "fleet"); err != nil {
			t.logf("%s cannot publish: %v", d.name, err)
		}
	}
	t.putTime(title, m.begun, collectLimit, func() bool {
		return t.arrivals.count()-before+int(t.arrivals.dropped.Load()) >= t.leaves()
	})
	t.put(inFleet, title+": readings missing", fmt.Sprint(t.leaves()-t.arrivals.count()+before))
	t.put(inFleet, title+": its MB", format(m.sum(collector).bytes/1e6))
	t.put(inFleet, title+": its CPU s", format(m.sum(collector).cpuSeconds))
	t.put(inFleet, title+": its private MiB", format(collector.privateMiB()))
	t.putServerCost(title, m)
	if t.crowd > 0 {
		t.put(inFleet, title+": publishes repeated for lack of a subscriber", fmt.Sprint(t.crowdStatus().EarlyPublishes-earlyBefore))
	}
	if !t.isNATS {
		t.parley.retire(collector)
	}
	t.keepLog(name, collector.process.Output())
	if status := t.crowdStatus(); status.FailedPublishes > 0 {
		t.logf("%d lightweight leaves could not publish; the latest error is: %s", status.FailedPublishes, status.LastError)
	}
}
