//go:build integration

package seeds

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/test/tools/history"
)

// nodes is the size of the cluster, at most 254.
var nodes int

func init() { flag.IntVar(&nodes, "nodes", 8, "nodes of each cluster") }

const (
	maxSeeds   = 8
	gossipPort = 7946

	convergenceTime = 15 * time.Second // convergence time that P14 allows
	shutdownTimeout = 10 * time.Second // timeout of a graceful shutdown
)

// A world is one simulation. Only the driver goroutine calls its methods, unless a method says otherwise.
type world struct {
	seed   uint64
	leaves int // nodes that cannot be dialed; if there are any, all nodes have identities
	net    *simnet.Network
	h      *history.History
	log    *slog.Logger
	wg     sync.WaitGroup // background goroutines that end within a round
	later  sync.WaitGroup // background goroutines that may outlast a round
	slots  []slot
	steps  []step // remaining steps of the current round
	done   counts
	writes writes // history of the shared map

	mu     sync.Mutex
	cuts   map[link]int       // active faults per link
	healed map[link]time.Time // when each link's last fault ended
	trace  []string           // log of the driver's actions
	probes int
	began  time.Time

	slowLinks int       // active latency, bandwidth and loss faults; guarded by mu
	slowUntil time.Time // when slowLinks last changed
}

// A slot is a node name that successive instances occupy.
type slot struct {
	name     string
	identity string        // identity directory, or "" if there is none
	moves    int           // number of address changes
	node     *node         // nil while the node is down
	gone     chan struct{} // closed when the node has stopped; nil unless it is stopping
}

// isRunning reports whether the slot has a node that is not stopping.
func (p *slot) isRunning() bool { return p.node != nil && p.gone == nil }

type link struct{ from, to int }

// counts holds statistics about the driver's actions.
type counts struct {
	Faults   map[string]int
	Rounds   int
	Converge time.Duration // longest time to converge
	Restarts int
}

func newWorld(seed uint64, log *slog.Logger) *world {
	w := &world{
		seed: seed, leaves: leavesOf(seed), net: simnet.New(seed), h: history.New(history.Bounds{}), log: log, slots: make([]slot, nodes),
		cuts: make(map[link]int), healed: make(map[link]time.Time),
		began: time.Now(), done: counts{Faults: make(map[string]int)},
	}
	for i := range w.slots {
		w.slots[i].name = fmt.Sprintf("node%d", i+1)
	}
	w.placeSites()
	return w
}

// newRand returns a random source that depends only on the seed and the formatted label.
func (w *world) newRand(format string, args ...any) *rand.Rand {
	var h uint64 = 14695981039346656037 // FNV-1a
	for _, c := range []byte(fmt.Sprintf(format, args...)) {
		h = (h ^ uint64(c)) * 1099511628211
	}
	return rand.New(rand.NewPCG(w.seed, h))
}

// note adds a line to the trace. It is safe for concurrent use.
func (w *world) note(format string, args ...any) {
	line := fmt.Sprintf("%9.3fs  ", time.Since(w.began).Seconds()) + fmt.Sprintf(format, args...)
	w.mu.Lock()
	w.trace = append(w.trace, line)
	w.mu.Unlock()
	w.log.Info("plan: " + fmt.Sprintf(format, args...))
}

// wrong records a violation that the history's validators cannot detect.
func (w *world) wrong(format string, args ...any) {
	w.note("WRONG: "+format, args...)
	w.h.Wrong(format, args...)
}

// address returns the current or next address of slot i. The last byte identifies the slot, so faults keep applying
// to it after a move.
func (w *world) address(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 0, byte(w.slots[i].moves), byte(i + 1)})
}

func slotOf(ip netip.Addr) int { return int(ip.As4()[3]) - 1 }

// seeds returns the latest addresses of the first members, as an operator would keep them. With the original
// addresses, a node could not join after all of them had moved.
func (w *world) seeds() (all []string) {
	for i := range min(nodes-w.leaves, maxSeeds) {
		all = append(all, fmt.Sprintf("%v:%d", w.address(i), gossipPort))
	}
	return all
}

// live returns the nodes that are running and not stopping.
func (w *world) live() (all []*node) {
	for i := range w.slots {
		if p := &w.slots[i]; p.isRunning() {
			all = append(all, p.node)
		}
	}
	return all
}

// canDisturb reports whether the node of slot i is running and more than half of all nodes are.
func (w *world) canDisturb(i int) bool {
	return w.slots[i].isRunning() && len(w.live()) > nodes/2
}

func (w *world) start(i int) {
	p := &w.slots[i]
	if p.node != nil {
		return
	}
	n, err := startNode(w, i)
	if err != nil {
		w.wrong("%s does not start: %v", p.name, err)
		return
	}
	p.node = n
	w.note("%s starts at %v as %016x", p.name, w.address(i), n.instance())
}

// end stops the node of slot i by calling how in the background. how must return once the node has stopped.
func (w *world) end(i int, what string, how func(*node)) {
	p := &w.slots[i]
	n, gone := p.node, make(chan struct{})
	p.gone = gone
	w.note("%s %s", p.name, what)
	w.wg.Go(func() {
		defer close(gone)
		how(n)
	})
}

// reap clears the slots whose nodes have stopped.
func (w *world) reap() {
	for i := range w.slots {
		select {
		case <-w.slots[i].gone:
			w.slots[i].node, w.slots[i].gone = nil, nil
		default:
		}
	}
}

// fault degrades the links that hits selects. The history records them all as partitioned, because no delivery
// deadline applies to a bad link. A link that was only degraded gets retransmitTime more to recover.
func (w *world) fault(f simnet.Fault, hits func(from, to int) bool) (end func()) {
	f.Hits = func(from, to netip.Addr) bool { return hits(slotOf(from), slotOf(to)) }
	heal := w.net.Add(f)
	healed := w.recordCut(w.throughHomes(hits))
	slows := f.Rate > 0 || f.Latency > 0 || f.Loss > 0
	if slows {
		w.countSlowLinks(1)
	}
	return func() {
		heal()
		if slows {
			w.countSlowLinks(-1)
		}
		if f.Cut {
			w.recordMissedMoves(hits)
			w.recordLostHomes()
			healed()
			return
		}
		w.later.Go(func() {
			time.Sleep(retransmitTime)
			healed()
		})
	}
}

// recordCut records the affected links as partitioned until healed is called. healed may be called from any
// goroutine.
func (w *world) recordCut(affected func(from, to int) bool) (healed func()) {
	w.each(affected, func(by link, from, to string) {
		if w.cuts[by]++; w.cuts[by] == 1 {
			w.h.Cut(from, to)
		}
	})
	return func() {
		w.each(affected, func(by link, from, to string) {
			if w.cuts[by]--; w.cuts[by] == 0 {
				w.h.Heal(from, to)
				w.healed[by] = time.Now()
			}
		})
	}
}

func (w *world) countSlowLinks(change int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.slowLinks += change
	w.slowUntil = time.Now()
}

// retransmitTime is how long retransmitting lost data may take.
const retransmitTime = 5 * time.Second

func (w *world) each(hits func(from, to int) bool, f func(by link, from, to string)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for from := range nodes {
		for to := range nodes {
			if from != to && hits(from, to) {
				f(link{from, to}, w.slots[from].name, w.slots[to].name)
			}
		}
	}
}

// agree waits until every live node lists exactly the live nodes, for at most the time that P14 allows. All faults
// must have ended.
func (w *world) agree() {
	live := w.live()
	begun := time.Now()
	var wrong []string
	for {
		if wrong = differences(live); len(wrong) == 0 {
			break
		}
		if time.Since(begun) > convergenceTime {
			w.wrong("P14: %v after the faults ended, of %d live nodes: %s", convergenceTime, len(live), strings.Join(wrong, "; "))
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	w.done.Rounds++
	w.done.Converge = max(w.done.Converge, time.Since(begun))
	w.note("all %d agree after %v", len(live), time.Since(begun))
}

// differences describes how each node's view differs from the given live nodes, their addresses and their mailboxes.
func differences(live []*node) (all []string) {
	for _, n := range live {
		want := make(map[string]uint64)
		for _, m := range live {
			want[m.name] = m.instance()
			if !n.listsAddressOf(m) {
				all = append(all, fmt.Sprintf("%s does not list %s at %s", n.name, m.name, m.Addr()))
			}
		}
		if len(all) > 8 {
			break // enough for a report
		}
		for _, m := range n.Cluster.Members() {
			if m.Status != cluster.Alive {
				continue
			}
			if instance, ok := want[m.Name]; !ok || instance != m.Instance {
				all = append(all, fmt.Sprintf("%s lists %s %016x", n.name, m.Name, m.Instance))
				continue
			}
			delete(want, m.Name)
			if ep, err := n.Cluster.Lookup(m.Name, serviceRep); err != nil || ep.Instance != m.Instance {
				all = append(all, fmt.Sprintf("%s has %v, %v of %s", n.name, ep, err, m.Name))
			}
		}
		for name, instance := range want {
			all = append(all, fmt.Sprintf("%s does not list %s %016x", n.name, name, instance))
		}
	}
	slices.Sort(all)
	return all
}

func within(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), d)
}
