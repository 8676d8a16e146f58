//go:build integration

package seeds

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

const (
	// A round has three phases: faults, no faults, and the restart of stopped nodes.
	faultPhase    = 70 * time.Second
	recoveryPhase = 15 * time.Second
	restartPhase  = 15 * time.Second

	probed = 4 // links probed after a fault, and senders that probe a restarted node
)

// A step is an action of the driver, at an offset from the start of the round.
type step struct {
	at time.Duration
	do func()
}

// A beginFault starts a fault. It returns a description, the duration, and a function that ends the fault.
type beginFault func(*world, *rand.Rand) (what string, lasts time.Duration, end func())

// kinds lists the faults, with the relative probability of each.
var kinds = []struct {
	weight int
	begin  beginFault
}{
	{4, cutPair}, {3, cutOneWay}, {3, isolate}, {3, split}, {3, lossy}, {2, slow}, {3, thin}, {3, resets},
	{6, kill}, {3, powerOff}, {3, leave},
}

// plan returns the steps of a round, in order.
func (w *world) plan(round int) []step {
	rnd := w.newRand("round %d", round)
	var steps []step
	for range 4 + rnd.IntN(6) {
		at := upTo(rnd, faultPhase-5*time.Second)
		kind := choose(rnd)
		steps = append(steps, w.faultStep(at, kinds[kind].begin, rnd))
	}
	for range min(w.leaves, 3) {
		at := upTo(rnd, faultPhase-5*time.Second)
		steps = append(steps, w.faultStep(at, move, rnd))
	}
	slices.SortStableFunc(steps, func(a, b step) int { return int(a.at - b.at) })
	return steps
}

// faultStep returns a step that starts a fault and schedules its end.
func (w *world) faultStep(at time.Duration, begin beginFault, rnd *rand.Rand) step {
	own := w.newRand("fault %d", rnd.Uint64())
	return step{at, func() {
		what, lasts, end := begin(w, own)
		if end == nil {
			return // the fault was not applicable
		}
		w.done.Faults[what]++
		w.insert(step{min(at+lasts, faultPhase), end})
	}}
}

func choose(rnd *rand.Rand) int {
	sum := 0
	for _, k := range kinds {
		sum += k.weight
	}
	c := rnd.IntN(sum)
	for i, k := range kinds {
		c -= k.weight
		if c < 0 {
			return i
		}
	}
	panic("not reached")
}

// insert adds a step to the current round.
func (w *world) insert(s step) {
	i := slices.IndexFunc(w.steps, func(o step) bool { return o.at > s.at })
	if i < 0 {
		i = len(w.steps)
	}
	w.steps = slices.Insert(w.steps, i, s)
}

// round injects faults, checks that the nodes converge, restarts most stopped nodes, and checks again.
func (w *world) round(number int) {
	begun := time.Now()
	w.steps = w.plan(number)
	for len(w.steps) > 0 {
		s := w.steps[0]
		w.steps = w.steps[1:]
		time.Sleep(s.at - time.Since(begun))
		w.reap()
		s.do()
	}
	time.Sleep(faultPhase - time.Since(begun))
	w.settle() // wait for nodes that are shutting down
	w.note("round %d: the faults are over", number)
	begun = time.Now()
	w.agree()
	w.agreeOnState()
	time.Sleep(recoveryPhase - time.Since(begun))
	rnd := w.newRand("return %d", number)
	begun = time.Now()
	for i := range w.slots {
		if rnd.IntN(4) > 0 && w.comeBack(i, rnd.IntN(2) == 0) {
			w.probeAt(i, rnd)
		}
	}
	w.agree()
	w.agreeOnState()
	time.Sleep(restartPhase - time.Since(begun))
}

// length returns a random fault duration: brief, longer than a suspicion, longer than a connection's timeout, or
// until the end of the fault phase.
func length(rnd *rand.Rand) time.Duration {
	switch rnd.IntN(4) {
	case 0:
		return time.Second/2 + upTo(rnd, 3*time.Second)
	case 1:
		return 3*time.Second + upTo(rnd, 12*time.Second)
	case 2:
		return 10*time.Second + upTo(rnd, 50*time.Second)
	}
	return faultPhase
}

// onLinks starts a fault on the links that hits selects. When the fault ends, some of them are probed.
func (w *world) onLinks(rnd *rand.Rand, what string, f simnet.Fault, hits func(from, to int) bool) (string, time.Duration, func()) {
	lasts := length(rnd)
	w.note("%s for %v", what, lasts)
	end := w.fault(f, hits)
	return kindOf(what), lasts, func() {
		w.note("over: %s", what)
		end()
		ways := make([]link, 0, nodes*nodes)
		for from := range nodes {
			for to := range nodes {
				if from != to && hits(from, to) && w.slots[from].isRunning() {
					ways = append(ways, link{from, to})
				}
			}
		}
		rnd.Shuffle(len(ways), func(i, j int) { ways[i], ways[j] = ways[j], ways[i] })
		for _, p := range ways[:min(len(ways), probed)] {
			w.slots[p.from].node.probe(w.slots[p.to].name)
		}
	}
}

// kindOf returns the first word of a fault's description.
func kindOf(what string) string {
	for i, c := range what {
		if c == ' ' {
			return what[:i]
		}
	}
	return what
}

func two(rnd *rand.Rand) (a, b int) {
	a = rnd.IntN(nodes)
	return a, (a + 1 + rnd.IntN(nodes-1)) % nodes
}

func cutPair(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	a, b := two(rnd)
	return w.onLinks(rnd, fmt.Sprintf("cut between %s and %s", w.slots[a].name, w.slots[b].name), simnet.Fault{Cut: true},
		func(from, to int) bool { return from == a && to == b || from == b && to == a })
}

func cutOneWay(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	a, b := two(rnd)
	return w.onLinks(rnd, fmt.Sprintf("one-way cut from %s to %s", w.slots[a].name, w.slots[b].name), simnet.Fault{Cut: true},
		func(from, to int) bool { return from == a && to == b })
}

func isolate(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	a := rnd.IntN(nodes)
	return w.onLinks(rnd, fmt.Sprintf("isolated %s", w.slots[a].name), simnet.Fault{Cut: true},
		func(from, to int) bool { return (from == a) != (to == a) })
}

func split(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	side := rnd.Perm(nodes)[:1+rnd.IntN(nodes-1)]
	return w.onLinks(rnd, fmt.Sprintf("split slots %v from the others", side), simnet.Fault{Cut: true},
		func(from, to int) bool { return slices.Contains(side, from) != slices.Contains(side, to) })
}

func lossy(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	f := simnet.Fault{Loss: 0.05 + 0.3*rnd.Float64()}
	if a := rnd.IntN(2 * nodes); a < nodes {
		return w.onLinks(rnd, fmt.Sprintf("lossy link at %s, %.0f %%", w.slots[a].name, 100*f.Loss), f,
			func(from, to int) bool { return from == a || to == a })
	}
	return w.onLinks(rnd, fmt.Sprintf("lossy links everywhere, %.0f %%", 100*f.Loss), f, func(int, int) bool { return true })
}

func slow(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	a := rnd.IntN(nodes)
	f := simnet.Fault{Latency: upTo(rnd, 400*time.Millisecond), Jitter: upTo(rnd, 200*time.Millisecond)}
	return w.onLinks(rnd, fmt.Sprintf("slow link at %s, by %v to %v", w.slots[a].name, f.Latency, f.Latency+f.Jitter), f,
		func(from, to int) bool { return from == a || to == a })
}

// thin puts one node behind a link of 200 kbit/s to 2 Mbit/s, with up to 2 s of buffering and a round trip of up to
// 1.5 s.
func thin(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	a := rnd.IntN(nodes)
	f := simnet.Fault{Rate: 200_000 + rnd.Int64N(1_800_000), Buffer: upTo(rnd, 2*time.Second), Latency: upTo(rnd, 750*time.Millisecond)}
	return w.onLinks(rnd, fmt.Sprintf("low-bandwidth link at %s: %d kbit/s, %v one way, a buffer of %v", w.slots[a].name, f.Rate/1000, f.Latency, f.Buffer), f,
		func(from, to int) bool { return from == a || to == a })
}

// placeSites spreads the slots over one to three sites. The links between sites have WAN latency for the whole run.
// They do not count as faults, so all promises must hold on them.
func (w *world) placeSites() {
	rnd := w.newRand("sites")
	sites := 1 + rnd.IntN(3)
	f := simnet.Fault{Rate: 2_000_000 << rnd.IntN(8), Buffer: upTo(rnd, 100*time.Millisecond), Latency: upTo(rnd, 60*time.Millisecond)}
	f.Hits = func(from, to netip.Addr) bool { return slotOf(from)%sites != slotOf(to)%sites }
	w.net.Add(f)
	w.note("%d sites: %d Mbit/s, %v one way, a buffer of %v", sites, f.Rate/1_000_000, f.Latency, f.Buffer)
}

func resets(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	what, lasts, end := w.onLinks(rnd, "resets", simnet.Fault{}, func(int, int) bool { return true })
	stop := make(chan struct{})
	own := w.newRand("resets %d", rnd.Uint64())
	w.wg.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-time.After(upTo(own, 400*time.Millisecond)):
				w.net.Reset(own)
			}
		}
	})
	return what, lasts, func() {
		close(stop)
		end()
	}
}

func kill(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	i := rnd.IntN(nodes)
	if !w.canDisturb(i) {
		return "", 0, nil
	}
	w.end(i, "is killed", (*node).kill)
	moves := rnd.IntN(2) == 0
	return "kill", upTo(rnd, 40*time.Second), func() { w.comeBackMaybe(rnd, i, moves) }
}

func powerOff(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	i := rnd.IntN(nodes)
	if !w.canDisturb(i) {
		return "", 0, nil
	}
	ip := w.address(i)
	w.net.Power(ip, false)
	w.end(i, "loses its power", (*node).kill)
	if !w.behindNAT(i) {
		w.recordSilentHome()
	}
	return "power", upTo(rnd, 40*time.Second), func() {
		w.net.Power(ip, true)
		w.comeBackMaybe(rnd, i, rnd.IntN(3) == 0)
	}
}

func leave(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	i := rnd.IntN(nodes)
	if !w.canDisturb(i) {
		return "", 0, nil
	}
	w.end(i, "leaves", (*node).leave)
	return "leave", time.Second + upTo(rnd, 40*time.Second), func() { w.comeBackMaybe(rnd, i, rnd.IntN(2) == 0) }
}

// comeBackMaybe restarts a node with a probability of 80%.
func (w *world) comeBackMaybe(rnd *rand.Rand, i int, moves bool) {
	if rnd.IntN(5) > 0 {
		w.comeBack(i, moves)
	}
}

// comeBack restarts the node of slot i unless it is running, and reports whether it did. If moves is set, the node
// gets a new address.
func (w *world) comeBack(i int, moves bool) bool {
	if w.slots[i].node != nil {
		return false
	}
	if moves {
		w.slots[i].moves++
	}
	w.start(i)
	w.done.Restarts++
	return w.slots[i].isRunning()
}

// probeAt has some other nodes probe the node of slot i.
func (w *world) probeAt(i int, rnd *rand.Rand) {
	others := slices.DeleteFunc(w.live(), func(o *node) bool { return o.slot == i })
	rnd.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	for _, o := range others[:min(len(others), probed)] {
		o.probe(w.slots[i].name)
	}
}
