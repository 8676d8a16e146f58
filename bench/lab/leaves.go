package main

import (
	"cmp"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"
)

// A route is who sends to whom. near and other are leaves, unless a measurement says otherwise.
type route struct {
	name, title string
	from, to    int
}

var routes = []route{
	{"out", "leaf to member", near, third},
	{"in", "member to leaf", third, near},
	{"across", "leaf to leaf", other, near},
	{"back", "leaf to leaf, the other way", near, other},
}

// An event disturbs a cluster. The gap is measured from its return.
type event func(b *bed, r route)

// gapRows returns a row for each event on each route.
func gapRows() (rows []row) {
	for _, e := range []struct {
		name, title string
		do          event
	}{
		{"kill", "a home is killed", killHome},
		{"mute", "a home goes silent", muteHome},
		{"renumber", "a home's address changes", moveHome},
		{"move", "a leaf's address changes", func(b *bed, _ route) { b.fail(b.hosts[near].move()) }},
		{"router", "its router's address changes", func(b *bed, _ route) { b.hosts[near].takePublicAddress() }},
		{"wake", "it wakes", func(b *bed, _ route) { b.suspend(near, false) }},
		{"roam", "it wakes with other addresses", func(b *bed, _ route) { b.suspend(near, true) }},
	} {
		for _, r := range routes {
			rows = append(rows, row{e.name + "-" + r.name, e.title + ": " + r.title, leafGap(r, e.do), gap, ""})
		}
	}
	return append(rows,
		row{"member-out", "a member's address changes: it sends", memberGap(near, third), gap, ""},
		row{"member-in", "a member's address changes: it receives", memberGap(third, near), gap, ""},
	)
}

// startLeaves starts agents: the members far and third, and two leaves whose homes they are.
func (b *bed) startLeaves() {
	b.agent(far)
	b.agent(third)
	for _, leaf := range []int{near, other} {
		b.hosts[leaf].takePublicAddress()
		b.agent(leaf)
	}
	for _, leaf := range []int{near, other} {
		b.until(hostNames[leaf]+" becomes a leaf", func() bool { return strings.Contains(b.log(leaf), "this node is a leaf") })
	}
	b.settle()
}

// settle lets the traffic of the joins end.
func (b *bed) settle() {
	b.sleep("let the joins settle", cmp.Or(*warmUpFlag, 5*time.Second)+10*b.link.rtt)
}

// watchTime is how long a gap may take to begin: a failure is declared only seconds after its cause.
func watchTime() time.Duration { return cmp.Or(*spanFlag, 15*time.Second) }

func leafGap(r route, disturb event) measurement {
	return func(b *bed) result {
		b.startLeaves()
		b.awaitAnswer(r.from, r.to)
		disturb(b, r)
		return b.measureGap(r.from, r.to, watchTime())
	}
}

// memberGap moves near, which is no leaf here.
func memberGap(from, to int) measurement {
	return func(b *bed) result {
		b.agent(far)
		b.agent(third)
		b.agent(near)
		b.settle()
		b.awaitAnswer(from, to)
		b.fail(b.hosts[near].move())
		return b.measureGap(from, to, watchTime())
	}
}

func (r route) direct() bool { return r.from == third || r.to == third }

// carrier returns the home that gets the packets of a route.
func (b *bed) carrier(r route) int {
	atFar, atThird := b.hosts[far].fromLinks.Load(), b.hosts[third].fromLinks.Load()
	for range 20 {
		b.awaitAnswer(r.from, r.to)
	}
	if b.hosts[third].fromLinks.Load()-atThird > b.hosts[far].fromLinks.Load()-atFar {
		return third
	}
	return far
}

// chooseVictim returns the home that carries the route. If that is direct, it returns the home that is not its end.
func (b *bed) chooseVictim(r route) int {
	victim := far
	if !r.direct() {
		victim = b.carrier(r)
	}
	b.victim = hostNames[victim]
	return victim
}

func killHome(b *bed, r route) { b.signal(b.agents[b.chooseVictim(r)], syscall.SIGKILL) }

func muteHome(b *bed, r route) { b.hosts[b.chooseVictim(r)].silent.Store(true) }

// moveHome moves the home that carries the route, or that is its end.
func moveHome(b *bed, r route) { b.fail(b.hosts[b.carrier(r)].move()) }

// suspend stops the agent of a host and its network for a minute, as closing a laptop does.
func (b *bed) suspend(host int, moves bool) {
	h := b.hosts[host]
	b.victim = hostNames[host]
	b.signal(b.agents[host], syscall.SIGSTOP)
	h.silent.Store(true)
	b.sleep("sleep", cmp.Or(*spanFlag, time.Minute))
	if moves {
		b.fail(h.move())
		h.takePublicAddress()
	}
	h.silent.Store(false)
	b.signal(b.agents[host], syscall.SIGCONT)
}

func (b *bed) signal(agent *exec.Cmd, s syscall.Signal) {
	if b.err == nil {
		b.fail(agent.Process.Signal(s))
	}
}

func idleLeaf(b *bed) result {
	b.startLeaves()
	return b.measureIdle()
}

// usedLeaf is like idleLeaf, but the leaf has a connection to and one from a member.
func usedLeaf(b *bed) result {
	b.startLeaves()
	b.awaitAnswer(near, third)
	b.awaitAnswer(third, near)
	return b.measureIdle()
}

// measureIdle counts the bytes on the link of near, in both directions.
func (b *bed) measureIdle() result {
	link := b.hosts[near].link
	total := func() int64 { return link.up.offered.Load() + link.down.offered.Load() }
	before, span := total(), cmp.Or(*spanFlag, time.Minute)
	b.sleep("measure", span)
	return result{perSecond: float64(total()-before) / span.Seconds()}
}

// silentLeaf measures the time until all other nodes list a leaf as failed.
func silentLeaf(b *bed) result {
	b.startLeaves()
	b.awaitAnswer(other, near) // a leaf lists only the leaves that it uses
	b.victim = hostNames[near]
	b.hosts[near].silent.Store(true)
	began := time.Now()
	for _, host := range []int{far, third, other} {
		b.until(hostNames[host]+" lists the leaf as failed", func() bool { return slices.Contains(b.failedAt(host), b.victim) })
	}
	return result{took: time.Since(began)}
}

// firstSend times the first message on a route. The hosts near and other are leaves if behindNAT.
func firstSend(from, to int, behindNAT bool) measurement {
	return func(b *bed) result {
		if behindNAT {
			b.startLeaves()
		} else {
			for _, host := range []int{far, third, near, other} {
				b.agent(host)
			}
			b.settle()
		}
		began := time.Now()
		if b.err == nil {
			b.fail(b.send(from, to))
		}
		return result{took: time.Since(began)}
	}
}

// streamThroughHome measures a stream between two leaves.
func streamThroughHome(b *bed) result {
	b.node(far)
	b.node(third)
	b.hosts[near].takePublicAddress()
	b.hosts[other].takePublicAddress()
	receiver, sender := b.node(other), b.node(near)
	sender.do("SetPeer", other)
	return b.measureRate("stream", sender, receiver)
}

func fileThroughHome(b *bed, size int) func() time.Duration {
	b.writeFile(size)
	b.startLeaves()
	return func() time.Duration { return b.parley(near, "cp", "--agent", "near", fileName, "other:") }
}

func gap(r, _ result, _ link) string {
	if r.lost > 0 {
		return fmt.Sprintf("%.1f s; %d sends failed", r.took.Seconds(), r.lost)
	}
	return fmt.Sprintf("%.1f s", r.took.Seconds())
}

func bytesPerSecond(r, _ result, _ link) string { return fmt.Sprintf("%.0f B/s", r.perSecond) }
