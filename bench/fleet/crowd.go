package main

import (
	"cmp"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// This file controls the processes that run the lightweight leaves; crowd_process.go is such a process.

const (
	// leavesPerProcess keeps a process below a limit of 20,000 open files, at up to seven for each leaf.
	leavesPerProcess = 2500

	// concurrentStarts is how many lightweight leaves enroll at the same time, in all processes together.
	concurrentStarts = 16

	// crowdStallLimit is how long the enrollment may make no progress.
	crowdStallLimit = 2 * time.Minute
)

// crowd is the lightweight leaves of a trial.
type crowd struct {
	dir       string // of their identities
	processes []*rig.Client
}

// crowdStatus has counts over lightweight leaves.
type crowdStatus struct {
	Joined          int
	FailedStarts    int // each was repeated
	IdentityChanges int // new versions of the charter that leaves have applied
	Rejecting       int // leaves that reject the watched certificate as revoked
	Handled         int // broadcasts and requests
	FailedPublishes int
	EarlyPublishes  int // found no subscriber, and were repeated
	LastError       string
}

// startCrowd returns when all lightweight leaves have enrolled, joined and subscribed.
func (f *parleyFleet) startCrowd() {
	t := f.t
	f.crowd = &crowd{dir: rig.Must(os.MkdirTemp("/dev/shm", "parley-crowd"))} // the leaves do not share a disk in reality
	count := (t.crowd + leavesPerProcess - 1) / leavesPerProcess
	for i := range count {
		host := t.internet.AddFirewalledHost()
		block := t.internet.AddBlock(host)
		cmd := t.rig.Command(rig.Must(os.Executable()), crowdCommand, fmt.Sprintf("dev-c%d-", i), block.String(), f.crowd.dir)
		process := t.rig.StartClient(host.Enter().Wrap(cmd))
		f.crowd.processes = append(f.crowd.processes, process)
		process.Do(crowdOrder{Start: (t.crowd + i) / count, Parallel: max(1, concurrentStarts/count), Invitation: f.invitation})
	}
	for joined := 0; joined < t.crowd; {
		milestone := min(joined+max(t.crowd/10, 500), t.crowd)
		until(crowdStallLimit, func() bool { return t.crowdStatus().Joined >= milestone })
		status := t.crowdStatus()
		if status.Joined == joined {
			log.Panicf("only %d lightweight leaves have joined; the latest error is: %s", joined, status.LastError)
		}
		joined = status.Joined
		t.logf("%d lightweight leaves have joined %s", joined, status.LastError)
	}
}

// crowdStatus returns zero counts for a trial without lightweight leaves.
func (t *trial) crowdStatus() (sum crowdStatus) {
	if t.crowd == 0 {
		return sum
	}
	for _, process := range t.parley.crowd.processes {
		s := rig.Ask[crowdStatus](process, crowdOrder{})
		sum.Joined += s.Joined
		sum.FailedStarts += s.FailedStarts
		sum.IdentityChanges += s.IdentityChanges
		sum.Rejecting += s.Rejecting
		sum.Handled += s.Handled
		sum.FailedPublishes += s.FailedPublishes
		sum.EarlyPublishes += s.EarlyPublishes
		sum.LastError = cmp.Or(sum.LastError, s.LastError)
	}
	return sum
}

func (t *trial) crowdCPU() (sum time.Duration) {
	if t.crowd > 0 {
		for _, process := range t.parley.crowd.processes {
			sum += process.CPU()
		}
	}
	return sum
}

// awaitIdleCrowd waits until the lightweight leaves have finished the work of the previous step, which real devices
// would have done in parallel.
func (t *trial) awaitIdleCrowd() {
	const idleCPUs = 0.9 // 10,000 idle leaves need about 0.6
	until(time.Minute, func() bool {
		if t.crowd == 0 {
			return true
		}
		before := t.crowdCPU()
		time.Sleep(aftermath)
		return (t.crowdCPU() - before).Seconds() < idleCPUs*aftermath.Seconds()
	})
}

// watchCertificate makes crowdStatus.Rejecting count the leaves that reject the certificate in a file.
func (c *crowd) watchCertificate(file string) {
	for _, process := range c.processes {
		process.Do(crowdOrder{Watch: file})
	}
}

// publish has each leaf publish one reading, evenly spread over some time. It does not wait.
func (c *crowd) publish(spread time.Duration) {
	for _, process := range c.processes {
		process.Do(crowdOrder{PublishOver: spread})
	}
}

func (c *crowd) close() {
	for _, process := range c.processes {
		process.Stop()
	}
	rig.Check(os.RemoveAll(c.dir))
}
