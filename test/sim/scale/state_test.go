//go:build integration && unix

package scale

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

// A sharedMap is one map shared by all live nodes, with the time that each change took to reach each node.
type sharedMap struct {
	w     *world
	slots []int
	maps  map[int]*parley.Map[string]

	mu      sync.Mutex
	written map[string]time.Time
	arrived []time.Duration
}

// shareState measures a map that all nodes share. Traffic figures exclude the baseline of an idle cluster.
func (w *world) shareState() {
	if w.bare {
		return
	}
	var without float64
	if w.net != nil {
		w.awaitQuiet()
		without = w.bytesPerNode(func() { time.Sleep(*idleTime) })
	}
	ctx, stop := context.WithCancel(w.t.Context())
	defer stop()
	s := w.shareMap(ctx)
	defer s.close()
	w.awaitQuiet()

	const changes = 20
	write := func() {
		for i, slot := range w.pick(changes) {
			s.set(slot, fmt.Sprint("key", i))
			time.Sleep(*idleTime / changes)
		}
	}
	if w.net == nil {
		write()
		s.reportArrivals(changes)
		return
	}
	idle := w.bytesPerNode(func() { time.Sleep(*idleTime) })
	w.cells["state idle"] = fmt.Sprintf("%.2f KB/s", (idle-without)/1000/idleTime.Seconds())
	busy := w.bytesPerNode(write)
	w.cells["state change"] = fmt.Sprintf("%.1f KB", (busy-idle)/1000/changes)
	s.reportArrivals(changes)
	w.t.Logf("before the cut: %q", w.cells)
	s.cutAndHeal()
}

// awaitQuiet waits for gossip to die down after every node has changed its metadata. That takes minutes in a large
// cluster.
func (w *world) awaitQuiet() {
	const window = 10 * time.Second
	const quiet = 1500 // bytes per second per node: over twice the idle rate, and far below the rate during gossip
	time.Sleep(2 * window)
	if w.net == nil {
		time.Sleep(time.Duration(len(w.slots)) * 65 * time.Millisecond)
		return
	}
	began := time.Now()
	for w.bytesPerNode(func() { time.Sleep(window) }) > quiet*window.Seconds() {
		if time.Since(began) > 20*time.Minute {
			w.t.Fatal("gossip did not stop within 20 minutes")
		}
	}
	w.t.Logf("gossip went on for %v more", time.Since(began)-window)
	time.Sleep(2 * window)
}

// bytesPerNode returns a node's traffic during f, in and out.
func (w *world) bytesPerNode(f func()) float64 {
	before := sent(w.net.Counts())
	f()
	return 2 * float64(sent(w.net.Counts())-before) / float64(len(w.slots))
}

func (w *world) shareMap(ctx context.Context) *sharedMap {
	s := &sharedMap{w: w, maps: make(map[int]*parley.Map[string]), written: make(map[string]time.Time)}
	for slot, in := range w.slots {
		if !in.live() {
			continue
		}
		m, err := parley.ShareMap[string](in.node.(parleyNode).Node, "scale")
		if err != nil {
			w.t.Fatal(err)
		}
		s.slots, s.maps[slot] = append(s.slots, slot), m
		w.wg.Go(func() {
			for change := range m.Watch(ctx) {
				s.mu.Lock()
				s.arrived = append(s.arrived, time.Since(s.written[change.Key]))
				s.mu.Unlock()
			}
		})
		time.Sleep(10 * time.Second / time.Duration(len(w.slots)))
	}
	return s
}

// close closes the maps and waits for the resulting gossip, which would disturb the next scenario.
func (s *sharedMap) close() {
	for _, m := range s.maps {
		_ = m.Close()
		time.Sleep(10 * time.Second / time.Duration(len(s.maps)))
	}
	s.w.awaitQuiet()
}

func (s *sharedMap) set(slot int, key string) {
	s.mu.Lock()
	s.written[key] = time.Now()
	s.mu.Unlock()
	if err := s.maps[slot].Set(key, strings.Repeat("x", 100)); err != nil {
		s.w.t.Fatal(err)
	}
}

// await returns how long it takes until all nodes have the keys.
func (s *sharedMap) await(keys ...string) time.Duration {
	began := time.Now()
	for _, key := range keys {
		for slices.ContainsFunc(s.slots, func(slot int) bool { return !has(s.maps[slot], key) }) {
			if time.Since(began) > *limit {
				s.w.t.Fatalf("%s has not reached all nodes", key)
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
	return time.Since(began)
}

func has(m *parley.Map[string], key string) bool {
	_, ok := m.Get(key)
	return ok
}

func (s *sharedMap) reportArrivals(changes int) {
	for i := range min(changes, len(s.slots)-1) {
		s.await(fmt.Sprint("key", i))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.w.cells["state"] = fmt.Sprintf("%d ms", p99(s.arrived).Milliseconds())
}

// cutAndHeal writes on both sides of a partition. The reported time is measured from when the member lists agree
// again.
func (s *sharedMap) cutAndHeal() {
	w := s.w
	w.locked(func() { w.cut = true })
	heal := w.net.Add(simnet.Fault{Cut: true, Hits: func(a, b netip.Addr) bool { return a.As4()[2]%2 != b.As4()[2]%2 }})
	time.Sleep(2 * time.Minute)
	s.set(0, "even")
	s.set(1, "odd")
	time.Sleep(10 * time.Second)
	heal()
	w.agree("state cut", waited)
	w.cells["state cut"] = fmt.Sprintf("%.1f s", s.await("even", "odd").Seconds())
	time.Sleep(time.Minute) // let the partition's last suspicions resolve
	w.locked(func() { w.cut = false })
}
