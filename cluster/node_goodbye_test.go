package cluster

import (
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// promptLeave is the longest that Leave may take when all members answer.
const promptLeave = 100 * time.Millisecond

// A starter is either start or testPKI.start.
type starter = func(testing.TB, string, ...option) *Node

// plainAndSecured runs a simulated test without and with certificates.
func plainAndSecured(t *testing.T, test func(*testing.T, starter)) {
	t.Parallel()
	t.Run("plain", func(t *testing.T) { simulated(t, func(t *testing.T) { test(t, start) }) })
	t.Run("secured", func(t *testing.T) { simulated(t, func(t *testing.T) { test(t, newPKI(t).start) }) })
}

func hostOf(i int) netip.Addr { return netip.AddrFrom4([4]byte{127, 2, 0, byte(i + 1)}) }

// startOnHost starts node number i on a separate host.
func startOnHost(t *testing.T, start starter, i int, options ...option) *Node {
	return start(t, fmt.Sprint("node", i), append(options, onLAN, withBind(hostOf(i).String()+":7946"))...)
}

func startOnHosts(t *testing.T, start starter, count int) (nodes []*Node) {
	for i := range count {
		nodes = append(nodes, startOnHost(t, start, i))
		if i > 0 {
			join(t, nodes[i], nodes[0])
		}
	}
	converge(t, nodes...)
	return nodes
}

// leaveTogether makes the leavers leave concurrently, and returns how long the slowest took. It fails the test unless
// each of the others lists them as left, and never as failed.
func leaveTogether(t *testing.T, leavers, others []*Node) time.Duration {
	t.Helper()
	var logs []*eventLog
	for _, n := range others {
		logs = append(logs, watch(t, n))
	}
	began := time.Now()
	var wg sync.WaitGroup
	for _, n := range leavers {
		wg.Go(func() {
			if err := n.Leave(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	took := time.Since(began)
	time.Sleep(15 * time.Second) // longer than failure detection takes
	for i, n := range others {
		for _, gone := range leavers {
			if events := logs[i].of(gone.name); status(n, gone.name) != Left || strings.Contains(events, "failed") {
				t.Errorf("%s lists %s as %s after the events %q, want left and no failure", n.name, gone.name, status(n, gone.name), events)
			}
		}
	}
	return took
}

func TestLeaveReturnsWhenAcknowledged(t *testing.T) {
	testwait.Heavy(t)
	for _, c := range []struct{ nodes, leavers int }{{2, 1}, {2, 2}, {5, 1}, {5, 3}, {5, 5}, {part.SmallCluster + 8, 4}} {
		t.Run(fmt.Sprintf("%d of %d", c.leavers, c.nodes), func(t *testing.T) {
			plainAndSecured(t, func(t *testing.T, start starter) {
				if c.nodes > part.SmallCluster && strings.HasSuffix(t.Name(), "secured") {
					testwait.Heavy(t)
				}
				nodes := startOnHosts(t, start, c.nodes)
				if took := leaveTogether(t, nodes[:c.leavers], nodes[c.leavers:]); took > promptLeave {
					t.Errorf("Leave took %v, want at most %v", took, promptLeave)
				}
			})
		})
	}
}

// In a small cluster the members have applied the goodbye when Leave returns, and do not probe the node afterwards.
func TestLeaveIsAppliedWhenItReturns(t *testing.T) {
	plainAndSecured(t, func(t *testing.T, start starter) {
		nodes := startOnHosts(t, start, 3)
		observer := startOnHost(t, start, 3, asObserver)
		join(t, observer, nodes[0])
		time.Sleep(2 * time.Second)
		must(t, nodes[2].SetTags(map[string]string{"changed": "just before"}))
		began := time.Now()
		must(t, nodes[2].Leave(t.Context()))
		if took := time.Since(began); took > promptLeave {
			t.Errorf("Leave took %v, want at most %v", took, promptLeave)
		}
		others := []*Node{nodes[0], nodes[1], observer}
		for _, n := range others {
			if got := status(n, "node2"); got != Left {
				t.Errorf("%s lists node2 as %s, want left", n.name, got)
			}
		}
		time.Sleep(promptLeave)
		for _, n := range others {
			if n.ml.NumMembers() != len(others) {
				t.Errorf("the memberlist of %s still probes node2", n.name)
			}
		}
	})
}

func TestLeaveWithADeadPeer(t *testing.T) {
	plainAndSecured(t, func(t *testing.T, start starter) {
		nodes := startOnHosts(t, start, 4)
		must(t, nodes[1].Close())
		if took := leaveTogether(t, nodes[:1], nodes[2:]); took > nodes[0].spreadTime()+promptLeave {
			t.Errorf("Leave took %v, want at most the gossip spread time plus %v", took, promptLeave)
		}
	})
}

// The first packets of the leaving node are all lost.
func TestGoodbyeIsRetransmitted(t *testing.T) {
	plainAndSecured(t, func(t *testing.T, start starter) {
		nodes := startOnHosts(t, start, 8)
		const outage = 300 * time.Millisecond
		time.AfterFunc(outage, network(t).Add(simnet.Fault{Cut: true, Hits: func(from, _ netip.Addr) bool { return from == hostOf(0) }}))
		if took := leaveTogether(t, nodes[:1], nodes[1:]); took < outage || took > outage+2*promptLeave {
			t.Errorf("Leave took %v, want %v to %v", took, outage, outage+2*promptLeave)
		}
	})
}

func TestLeaveWithPacketLoss(t *testing.T) {
	plainAndSecured(t, func(t *testing.T, start starter) {
		nodes := startOnHosts(t, start, 8)
		network(t).Add(simnet.Fault{Loss: 0.2, Hits: func(_, _ netip.Addr) bool { return true }})
		leaveTogether(t, nodes[:3], nodes[3:])
	})
}

// A member that gets no packet from the leaving node learns of the goodbye from the others.
func TestLeaveAcrossACutLink(t *testing.T) {
	plainAndSecured(t, func(t *testing.T, start starter) {
		nodes := startOnHosts(t, start, 3)
		network(t).Add(simnet.Fault{Cut: true, Hits: func(from, to netip.Addr) bool { return from == hostOf(0) && to == hostOf(2) }})
		leaveTogether(t, nodes[:1], nodes[1:])
	})
}

// The new member joined through another seed, so the leaving node does not know it yet. Packets from the other
// members do not reach the new member.
func TestLeaveJustAfterAJoin(t *testing.T) {
	plainAndSecured(t, func(t *testing.T, start starter) {
		nodes := startOnHosts(t, start, 6)
		nodes = append(nodes, startOnHost(t, start, 6))
		join(t, nodes[6], nodes[5])
		network(t).Add(simnet.Fault{Cut: true, Hits: func(from, to netip.Addr) bool { return from != hostOf(0) && to == hostOf(6) }})
		must(t, nodes[0].Leave(t.Context()))
		if got := status(nodes[6], "node0"); got != Left {
			t.Errorf("the new member lists node0 as %s, want left", got)
		}
	})
}

// The second node applies the first node's goodbye, but its ack is lost. The second node's own goodbye must stop the
// first from waiting.
func TestLeaveDoesNotWaitForAPeerThatLeavesNext(t *testing.T) {
	plainAndSecured(t, func(t *testing.T, start starter) {
		nodes := startOnHosts(t, start, 2)
		heal := network(t).Add(simnet.Fault{Cut: true, Hits: func(from, _ netip.Addr) bool { return from == hostOf(1) }})
		time.AfterFunc(promptLeave/10, func() {
			heal()
			_ = nodes[1].Leave(t.Context())
		})
		if took := leaveTogether(t, nodes[:1], nil); took > promptLeave {
			t.Errorf("Leave took %v, want at most %v", took, promptLeave)
		}
	})
}
