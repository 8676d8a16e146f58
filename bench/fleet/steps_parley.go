package main

import (
	"crypto/rand"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// This file has the steps that NATS has no equivalent of.

const (
	earlierInvitations = 1000
	revocationLimit    = 90 * time.Second
	failoverLimit      = 4 * time.Minute

	// keyChangeover is how long after a revocation the nodes begin to use the new gossip key.
	keyChangeover = 7 * time.Second
)

// sendWithJoin sends one message from a machine without an agent.
func (t *trial) sendWithJoin() {
	f := t.parley
	admin := &node{name: "admin", host: t.internet.AddFirewalledHost()}
	rig.Run(admin.host.Enter().Wrap(f.cluster.Command("context", "add", "admin", "--join", f.adminInvitation)))
	m := newMeter([]*node{admin})
	admin.start(t.rig, f.cluster.Command("send", "--context", "admin", "--topic", handlerTopic, "s2", "x"))
	t.putOutcome("`send --join`", m.begun, admin.process)
	t.putCostAtLeaf("one `send --join`", m.sum(admin))
}

// policy publishes a policy of 20 KB that forbids nothing.
func (t *trial) policy() {
	const title = "a 20 KB policy"
	text := "node:* * *\n"
	for i := 0; len(text) < 20_000; i++ {
		text += fmt.Sprintf("node:unit-%d send %s\n", i, strings.ToLower(rand.Text()))
	}
	rig.Check(os.WriteFile(t.parley.cluster.Path("policy"), []byte(text), 0o600))
	t.changeCharter(title, "policy", "policy")
}

// invite adds one invitation. With real agents only, it adds many others first.
func (t *trial) invite() {
	title := "one more invitation"
	if t.crowd == 0 {
		title += ", after 1,000"
		var names []string
		for i := range earlierInvitations {
			names = append(names, fmt.Sprint("unit-", i))
		}
		t.parley.invite(names...)
		t.awaitQuiet()
	}
	t.changeCharter(title, "invite", "newcomer")
}

// changeCharter measures a "ca" command until its change has spread.
func (t *trial) changeCharter(title, verb string, args ...string) {
	m, before := t.newMeter(), t.crowdStatus().IdentityChanges
	t.putOutcome(title, m.begun, t.startCA(verb, args...))
	until(revocationLimit, func() bool { return t.crowdStatus().IdentityChanges-before >= t.crowd })
	t.awaitQuiet()
	t.putLeafCost(title, m, t.devices...)
	t.putServerCost(title, m)
}

func (t *trial) startCA(verb string, args ...string) *rig.Process {
	flags := []string{"ca", verb, "--agent", "s1", "--ca", "ca", "--timeout", t.timeout.String()}
	return t.rig.Start(t.parley.cluster.Command(append(flags, args...)...))
}

// awaitQuiet waits until the devices have had little more than their idle traffic for the time of aftermath.
func (t *trial) awaitQuiet() {
	const tolerance = 1000 // bytes per second
	until(t.timeout, func() bool {
		m := newMeter(t.devices)
		time.Sleep(aftermath)
		return m.mean(t.devices...).bytes/m.seconds() < t.idleLeaf.bytes+tolerance
	})
}

// revoke revokes the last device, which has shut down before.
func (t *trial) revoke() {
	const title = "a revocation"
	f := t.parley
	victim := t.devices[len(t.devices)-1]
	t.devices = t.devices[:len(t.devices)-1]
	f.detach(victim)
	victim.shutDown()
	if t.crowd > 0 {
		f.crowd.watchCertificate(f.cluster.Path(victim.name + "/identity/node.crt"))
	}
	m, crowdBefore := t.newMeter(), t.crowdCPU()
	command := t.startCA("revoke", victim.name)
	if t.crowd > 0 {
		var confirmed time.Time
		finished := make(chan struct{})
		go func() {
			defer close(finished)
			<-command.Exited() // it has a timeout
			confirmed = time.Now()
		}()
		t.putTime(title+" is in force at all lightweight leaves", m.begun, revocationLimit, func() bool {
			return t.crowdStatus().Rejecting == t.crowd
		})
		t.put(inFleet, title+", all lightweight leaves until then: CPU s", format((t.crowdCPU() - crowdBefore).Seconds()))
		<-finished
		t.putExit(title, confirmed.Sub(m.begun), command)
	} else {
		t.putOutcome(title, m.begun, command)
	}
	time.Sleep(keyChangeover)
	t.putLeafCost(title, m, t.devices...)
	t.putServerCost(title, m)
}

// failover kills the third server, and starts it again when every leaf has both other servers as its homes.
func (t *trial) failover() {
	f := t.parley
	lost, others := t.servers[2], t.servers[:2]
	t.awaitIdleCrowd()
	failedBefore := f.countFailures()
	m := t.newMeter()
	lost.process.Stop()
	haveLeaves := func(count int) func() bool {
		return func() bool { return !slices.ContainsFunc(others, func(s *node) bool { return f.guestsOf(s) < count }) }
	}
	t.putTime("a server is killed, until 99% of the leaves have two homes", m.begun, failoverLimit, haveLeaves(t.leaves()-t.leaves()/100))
	t.putTime("a server is killed, until all leaves have two homes", m.begun, failoverLimit, haveLeaves(t.leaves()))
	time.Sleep(2 * aftermath) // a leaf without a home is listed as failed after a grace time
	t.put(inFleet, "a server is killed: leaves listed as failed", fmt.Sprint(f.countFailures()-failedBefore))
	t.putLeafCost("a server is killed", m, t.devices...)
	t.putServerCost("a server is killed", m)
	t.put(atServers, "a server is killed, largest other: private MiB", format(largestMiB(others)))

	m = t.newMeter()
	f.startServer(lost)
	fairShare := 2 * t.leaves() / len(t.servers)
	goal := fairShare*3/4 - 4 // homes tolerate a small imbalance
	t.putTime("it returns, until it has three quarters of its share", m.begun, failoverLimit, func() bool { return f.guestsOf(lost) >= goal })
	t.putServerCost("it returns", m)
}

// commands runs the commands that cover the whole fleet, at a server and at a leaf.
func (t *trial) commands() {
	for _, at := range []struct {
		title string
		node  *node
	}{{"a server", t.servers[1]}, {"a leaf", t.devices[0]}} {
		for _, c := range []struct {
			title string
			args  []string
		}{
			{"`members`", []string{"members", "--status", "alive", "--json"}},
			{"`doctor`", []string{"doctor"}},
			{"a reliable broadcast", []string{"broadcast", "--reliable", "--alive", "--topic", handlerTopic, "x"}},
			{"a query", []string{"request", "--all", "--to", "*", "--topic", handlerTopic, "x"}},
		} {
			title := c.title + " at " + at.title
			begun, handledBefore := time.Now(), t.crowdStatus().Handled
			command := t.rig.Start(t.parley.cluster.Command(append(c.args, "--agent", at.node.name, "--timeout", t.timeout.String())...))
			t.putOutcome(title, begun, command)
			switch {
			case c.args[0] == "members":
				t.put(inFleet, title+": nodes missing", fmt.Sprint(len(t.servers)+t.leaves()-strings.Count(command.Output(), `"status":"alive"`)))
			case c.args[0] != "doctor" && t.crowd > 0:
				t.put(inFleet, title+": lightweight leaves missed", fmt.Sprint(max(0, t.crowd-t.crowdStatus().Handled+handledBefore)))
			}
		}
	}
}

// putOutcome waits for a command, and records its time. A query has a timeout only for each node, so it may be killed.
func (t *trial) putOutcome(title string, begun time.Time, command *rig.Process) {
	select {
	case <-command.Exited():
	case <-time.After(t.timeout + aftermath):
		command.Stop()
	}
	t.putExit(title, time.Since(begun), command)
}

func (t *trial) putExit(title string, took time.Duration, command *rig.Process) {
	cell := format(took.Seconds())
	switch code := command.ExitCode(); {
	case code < 0:
		cell = "over " + cell
	case code > 0:
		cell += fmt.Sprintf(" (exit code %d)", code)
	}
	t.put(inFleet, title+": s", cell)
	t.keepLog(strings.ReplaceAll(title, "`", ""), command.Output())
}
