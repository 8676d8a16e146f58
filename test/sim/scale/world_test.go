//go:build integration && unix

package scale

import (
	"fmt"
	"net/netip"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

// A world is one cluster under measurement, with each node's view of the others.
type world struct {
	t     *testing.T
	bare  bool
	net   *simnet.Network // nil for real sockets
	cells map[string]string
	wg    sync.WaitGroup

	mu    sync.Mutex
	slots []*instance // the latest instance of each node; only the test's goroutine writes
	byID  map[string]*instance
	cut   bool // during a partition, even and odd slots correctly list each other as failed
	tally
}

// A tally holds the observations of one scenario, with one sample per pair of observer and member.
type tally struct {
	changes, deaths []time.Duration // delay until the observer learned of the event
	broadcasts      []time.Duration // latency of each delivery of a best-effort broadcast
	missing         time.Duration   // longest time that a live member was not listed
	wronglyFailed   int
}

// instance is one run of a node.
type instance struct {
	node
	w       *world
	id      string
	slot    int
	bind    netip.AddrPort
	process *simnet.Process

	// Guarded by w.mu.
	started, changed, killed time.Time
	list                     []entry // by slot
}

// An entry is one node's view of another.
type entry struct {
	of             *instance
	alive, changed bool
	failed         time.Duration // when it was listed as failed, since of.started
}

// start starts the node of a slot, which joins the first node in the background.
func (w *world) start(slot int) {
	in := &instance{w: w, id: strconv.Itoa(len(w.byID)), slot: slot, started: time.Now(), list: make([]entry, len(w.slots))}
	in.bind = netip.MustParseAddrPort("127.0.0.1:0")
	if w.net != nil {
		in.bind = netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, byte(slot >> 8), byte(slot), 1}), 7946)
		in.process = w.net.Start(in.bind.Addr())
	}
	w.locked(func() { w.slots[slot], w.byID[in.id] = in, in })
	start := startParley
	if w.bare {
		start = startBare
	}
	var err error
	if in.node, err = start(in); err != nil {
		w.t.Fatal(err)
	}
	seed := w.slots[0].addr()
	w.wg.Go(func() {
		for try := 0; try < 5 && in.join(seed) != nil; try++ {
			time.Sleep(time.Second)
		}
	})
}

// kill stops the node of a slot without leaving the cluster.
func (w *world) kill(slot int) {
	in := w.slots[slot]
	if in == nil || in.node == nil || !in.live() {
		return
	}
	w.locked(func() { in.killed = time.Now() })
	if in.process != nil {
		in.process.Kill()
	}
	w.wg.Go(in.close)
}

func (in *instance) live() bool { return in.killed.IsZero() }

func (w *world) locked(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

// sees records how this node now lists the instance id.
func (in *instance) sees(id string, alive, changed bool) {
	w := in.w
	w.mu.Lock()
	defer w.mu.Unlock()
	of := w.byID[id]
	if of == nil || of == in || of != w.slots[of.slot] || !in.live() {
		return
	}
	e := &in.list[of.slot]
	if e.of != of {
		*e = entry{of: of}
	}
	switch {
	case alive && !e.alive:
		w.missing = max(w.missing, min(time.Since(in.started), time.Since(of.started)-e.failed))
	case alive && changed && !e.changed:
		w.changes = append(w.changes, time.Since(of.changed))
	case !alive && !of.live():
		w.deaths = append(w.deaths, time.Since(of.killed))
	case !alive:
		e.failed = time.Since(of.started)
		if !w.cut || in.slot%2 == of.slot%2 {
			w.wronglyFailed++
		}
	}
	e.alive, e.changed = alive, changed
}

// agreed reports whether every live node lists exactly the live instances, with their changes.
func (w *world) agreed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, in := range w.slots {
		for slot, of := range w.slots {
			e := in.list[slot]
			listed := e.of == of && e.alive
			if in != of && in.live() && (listed != of.live() || listed && e.changed == of.changed.IsZero()) {
				return false
			}
		}
	}
	return true
}

// agree waits until all nodes agree, and stores the result of figure in the row. If they do not agree in time, it
// aborts this cluster's run.
func (w *world) agree(row string, figure func(waited time.Duration) time.Duration) {
	began := time.Now()
	for !w.agreed() {
		if time.Since(began) > *limit {
			w.cells[row] = fmt.Sprintf("over %.0f s", limit.Seconds())
			if w.bare {
				w.t.Skipf("%s: %s", row, w.cells[row])
			}
			w.t.Fatalf("%s: %s", row, w.cells[row])
		}
		time.Sleep(100 * time.Millisecond)
	}
	w.locked(func() { w.cells[row] = fmt.Sprintf("%.1f s", figure(time.Since(began)).Seconds()) })
}
