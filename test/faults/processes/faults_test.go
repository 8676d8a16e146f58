//go:build integration && unix

package processes

import (
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/chaos"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/test/tools/history"
)

// Each node in turn leaves and restarts under all-to-all traffic. No call may fail.
func TestRollingRestart(t *testing.T) {
	t.Parallel()
	n, _ := cycles(1)
	nodes := testwait.Size(3, 5)
	w := newScenario(t, nodes, patient)
	for range n {
		for i, m := range w.all {
			m.leave()
			w.restart(i)
			w.converge()
		}
		w.waitForTraffic()
	}
	w.wantNoErrors(w.check(history.Floor{
		Handled: 200 * nodes * n, OK: 100 * nodes * n, PerSecond: 50,
		Checked: scaleChecks(n, map[history.Promise]int{history.Restart: nodes * (nodes - 2), history.Drained: nodes, history.Membership: nodes * (nodes - 1), history.Reply: 40 * nodes}),
	}))
}

// Each node in turn is killed and restarts at a new address.
func TestKill(t *testing.T) {
	t.Parallel()
	n, _ := cycles(2)
	w := newScenario(t, 3)
	for cycle := range n {
		i := cycle % len(w.all)
		w.all[i].Kill()
		w.rec.Killed(w.all[i].process())
		w.restart(i)
		w.converge()
		w.waitForTraffic()
	}
	w.check(history.Floor{
		Handled: 50 * n, OK: 20 * n, PerSecond: 20,
		Checked: scaleChecks(n, map[history.Promise]int{history.Restart: 2, history.Membership: 2}),
	})
}

// Each node in turn is suspended, either briefly or until it is declared failed, and then resumed.
func TestSuspend(t *testing.T) {
	t.Parallel()
	n, long := cycles(2)
	w := newScenario(t, 3)
	for cycle := range n {
		m := w.all[cycle%len(w.all)]
		others := func(do func(from, to string)) {
			for _, other := range w.names {
				if other != m.name {
					do(other, m.name)
					do(m.name, other)
				}
			}
		}
		w.rec.Suspended(m.process())
		others(w.rec.Cut)
		m.Signal(syscall.SIGSTOP)
		time.Sleep(w.faultDuration(cycle, long))
		m.Signal(syscall.SIGCONT)
		others(w.rec.Heal)
		w.rec.Resumed(m.process())
		w.waitForTraffic()
		w.converge()
	}
	w.check(history.Floor{
		Handled: 50 * n, OK: 20 * n, PerSecond: 20,
		Checked: scaleChecks(n, map[history.Promise]int{history.Heal: 4, history.Membership: 3}),
	})
}

// faultDuration returns how long a fault lasts. In a long run, every fourth fault lasts 4 to 12 seconds, enough for a
// node to be declared failed.
func (w *scenario) faultDuration(cycle int, long bool) time.Duration {
	switch {
	case !long:
		return time.Duration(200+300*cycle) * time.Millisecond
	case cycle%4 == 0:
		return 4*time.Second + upTo(w.random, 8*time.Second)
	}
	return upTo(w.random, 2*time.Second)
}

// The partitions isolate one node, separate two nodes, or block one direction only.
func TestPartition(t *testing.T) {
	t.Parallel()
	n, long := cycles(3)
	hosts := harness.Hosts(t, 3, "iptables")
	w := newScenario(t, 3, func(w *scenario) { w.hosts = hosts })
	for cycle := range n {
		var cuts [][2]int // from, to
		one, two, three := cycle%3, (cycle+1)%3, (cycle+2)%3
		switch cycle % 3 {
		case 0:
			cuts = [][2]int{{one, two}, {two, one}, {one, three}, {three, one}}
		case 1:
			cuts = [][2]int{{one, two}, {two, one}}
		case 2:
			cuts = [][2]int{{one, two}}
		}
		for _, c := range cuts {
			w.rec.Cut(w.names[c[0]], w.names[c[1]])
			hosts[c[1]].Drop(hosts[c[0]], true)
		}
		time.Sleep(w.faultDuration(cycle, long))
		for _, c := range cuts {
			hosts[c[1]].Drop(hosts[c[0]], false)
			w.rec.Heal(w.names[c[0]], w.names[c[1]])
		}
		w.waitForTraffic()
		w.converge()
	}
	w.check(history.Floor{
		Handled: 30 * n, OK: 10 * n, PerSecond: 10,
		Checked: scaleChecks(n, map[history.Promise]int{history.Heal: 1, history.Membership: 3}),
	})
}

// One node runs out of file descriptors while all connections break. Calls are reported as refused, and traffic
// resumes once descriptors are free.
func TestDescriptors(t *testing.T) {
	t.Parallel()
	n, _ := cycles(1)
	plan := chaos.Plan{}
	// After the resets the node may relay for the others. Each relayed connection uses two sockets and two pipes.
	w := newScenario(t, 3, func(w *scenario) { w.plan, w.files = &plan, 256 })
	for cycle := range n {
		w.all[0].command("hoard")
		resets := 0
		testwait.For(t, "calls are refused", func() bool {
			time.Sleep(50 * time.Millisecond)
			w.mu.Lock()
			for _, p := range w.proxies {
				p.ResetAll()
			}
			w.mu.Unlock()
			resets++
			return resets%10 == 0 && (cycle > 0 || w.reached(history.Floor{Checked: map[history.Promise]int{history.Refusal: 5}}))
		})
		w.all[0].command("release")
		w.waitForTraffic()
		w.converge()
	}
	w.check(history.Floor{
		Handled: 50 * n, OK: 20 * n, Checked: scaleChecks(n, map[history.Promise]int{history.Refusal: 5}),
	})
}

// One packet in five is lost, and connections are reset after about fifty packets.
func TestLoss(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	d := testwait.Duration(2 * time.Second)
	hosts := harness.Hosts(t, 3, "iptables")
	w := newScenario(t, 3, func(w *scenario) { w.hosts = hosts })
	each := func(do func(from, to string)) { // gossip may declare a node failed during the loss
		for _, from := range w.names {
			for _, to := range w.names {
				if from != to {
					do(from, to)
				}
			}
		}
	}
	each(w.rec.Cut)
	for _, h := range hosts {
		h.Lose(0.2)
		h.Reset(0.02)
	}
	dropped, reset := 0, 0
	time.Sleep(d)
	testwait.For(t, "enough packets are lost and connections reset", func() bool {
		dropped, reset = 0, 0
		for _, h := range hosts {
			n, m := h.Hits()
			dropped, reset = dropped+n, reset+m
		}
		return dropped >= 30 && reset >= 3 // fewer prove nothing
	})
	for _, h := range hosts {
		h.Calm()
	}
	each(w.rec.Heal)
	w.waitForTraffic()
	w.converge()
	w.bounds = history.Lenient() // TCP's own retransmission timers have backed off
	w.check(history.Floor{
		Handled: 50, OK: 20, Checked: map[history.Promise]int{history.Reply: 5, history.Once: 20},
	})
	t.Logf("%d packets were lost and %d connections reset", dropped, reset)
}

// Connections break ten times a second, and no call fails.
func TestResets(t *testing.T) {
	t.Parallel()
	plan := chaos.Slow()
	d := testwait.Duration(time.Second)
	w := newScenario(t, 3, patient, func(w *scenario) { w.plan, w.pace = &plan, pace()/2 })
	broken := 0
	for end := time.Now().Add(d); time.Now().Before(end) || broken < 10; time.Sleep(100 * time.Millisecond) {
		w.mu.Lock()
		p := w.proxies[w.random.IntN(len(w.proxies))]
		w.mu.Unlock()
		if w.random.IntN(2) == 0 {
			broken += p.ResetAll()
		} else {
			broken += p.CutAll()
		}
	}
	w.waitForTraffic()
	report := w.check(history.Floor{
		Handled: 200, OK: 70, PerSecond: 50, Checked: map[history.Promise]int{history.Reply: 50},
	})
	w.wantNoErrors(report)
	t.Logf("%d connections were broken, %.1f a second", broken, float64(broken)/report.Took.Seconds())
}
