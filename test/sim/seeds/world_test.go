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

	convergenceTime = 15 * time.Second // P14
	shutdownTimeout = 10 * time.Second // of a graceful end
)

// world is one simulation. Its methods are called by the driver, one goroutine, unless
// they say otherwise.
type world struct {
	seed   uint64
	leaves int // nodes that cannot be dialed; if there are any, all nodes have identities
	net    *simnet.Network
	h      *history.History
	log    *slog.Logger
	wg     sync.WaitGroup // what goes on beside the driver, in a round
	later  sync.WaitGroup // and beyond
	slots  []slot
	steps  []step // of the round that is going on, to come
	done   counts
	writes writes // of the shared map

	mu     sync.Mutex
	cuts   map[link]int       // faults on a way between nodes
	healed map[link]time.Time // when the last of them ended
	trace  []string           // of the plan
	probes int
	began  time.Time

	slowLinks int       // faults that make ways slow, thin or lossy now; mu guards it
	slowUntil time.Time // when that number last changed
}

// slot is where a node is, or was, or will be.
type slot struct {
	name     string
	identity string        // its directory; "": the node has none
	moves    int           // how often it took another address
	node     *node         // nil: nobody is there
	gone     chan struct{} // closed when the node has ended; nil: it is not being ended
}

// isRunning reports whether a node is there that is not being ended.
func (p *slot) isRunning() bool { return p.node != nil && p.gone == nil }

type link struct{ from, to int }

// counts are of what the driver did.
type counts struct {
	Faults   map[string]int
	Rounds   int
	Converge time.Duration // the longest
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

// newRand is a source of chance for one purpose.
func (w *world) newRand(format string, args ...any) *rand.Rand {
	var h uint64 = 14695981039346656037 // FNV-1a
	for _, c := range []byte(fmt.Sprintf(format, args...)) {
		h = (h ^ uint64(c)) * 1099511628211
	}
	return rand.New(rand.NewPCG(w.seed, h))
}

// note adds to the trace. It may be called concurrently.
func (w *world) note(format string, args ...any) {
	line := fmt.Sprintf("%9.3fs  ", time.Since(w.began).Seconds()) + fmt.Sprintf(format, args...)
	w.mu.Lock()
	w.trace = append(w.trace, line)
	w.mu.Unlock()
	w.log.Info("plan: " + fmt.Sprintf(format, args...))
}

// wrong is a violation that no validator finds.
func (w *world) wrong(format string, args ...any) {
	w.note("WRONG: "+format, args...)
	w.h.Wrong(format, args...)
}

// address is where slot i is in its present or next life. Its last part tells the slot,
// so that a fault of a slot follows it.
func (w *world) address(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 0, byte(w.slots[i].moves), byte(i + 1)})
}

func slotOf(ip netip.Addr) int { return int(ip.As4()[3]) - 1 }

// seeds are where the first nodes are, or were last, as somebody has it who looks after the cluster. With
// the addresses that they had at first, a node would find nobody when all had moved.
func (w *world) seeds() (all []string) {
	for i := range min(nodes-w.leaves, maxSeeds) {
		all = append(all, fmt.Sprintf("%v:%d", w.address(i), gossipPort))
	}
	return all
}

// live is the nodes that are there and not about to end.
func (w *world) live() (all []*node) {
	for i := range w.slots {
		if p := &w.slots[i]; p.isRunning() {
			all = append(all, p.node)
		}
	}
	return all
}

// canDisturb reports whether something may be done to the node at slot i, and there are
// enough others.
func (w *world) canDisturb(i int) bool {
	return w.slots[i].isRunning() && len(w.live()) > nodes/2
}

// start starts the node of slot i.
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

// end ends the node of slot i, in the background, by how, which returns when it is over.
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

// reap forgets the nodes that have ended.
func (w *world) reap() {
	for i := range w.slots {
		select {
		case <-w.slots[i].gone:
			w.slots[i].node, w.slots[i].gone = nil, nil
		default:
		}
	}
}

// fault makes some ways between slots worse, and tells the history, which takes all of
// them for cuts: nothing has to flow in time through a bad link. One that was bad and not
// cut has some time more, until what was lost is repeated.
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

// recordCut tells the history that ways are cut, until healed is called, which may be done concurrently.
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

// retransmitTime is how long what was lost may take to be repeated.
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

// agree waits until all live nodes list exactly the live ones, at most for as long as they
// may take. No fault may be left.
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

// differences says what nodes see otherwise than that exactly these are there, with their
// addresses and what they offer.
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

// within is a context of the caller's time.
func within(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), d)
}
