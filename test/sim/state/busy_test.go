//go:build integration

package state

import (
	"encoding/binary"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

// counters is a state of grow-only counters. A change takes 12 bytes, and a snapshot 48,000.
type counters struct {
	mu     sync.Mutex
	values [4000]uint64
}

func appendCounter(b []byte, index int, value uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(b, uint32(index)), value)
}

func (c *counters) Snapshot() (b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for index, value := range c.values {
		b = appendCounter(b, index, value)
	}
	return b
}

func (c *counters) Merge(b []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for ; len(b) >= 12; b = b[12:] {
		index := binary.BigEndian.Uint32(b)
		c.values[index] = max(c.values[index], binary.BigEndian.Uint64(b[4:]))
	}
	return nil
}

// A workload prepares nodes, and returns a function that makes change number i and returns its size.
type workload func(w *world, nodes []node) (change func(i int) int)

func tinyChanges(w *world, nodes []node) func(int) int {
	var states []*parley.Shared
	for _, n := range nodes {
		shared, err := n.Share("counters", new(counters))
		must(w.t, err)
		states = append(states, shared)
	}
	return func(i int) int {
		must(w.t, states[i%len(states)].Send(appendCounter(nil, i, 1)))
		return 12
	}
}

func mapWrites(w *world, nodes []node) func(int) int {
	for i := range testwait.Size(3000, 30_000) {
		must(w.t, nodes[0].flags.Set(fmt.Sprintf("%08d", i), strings.Repeat("x", 76)))
	}
	return func(i int) int {
		must(w.t, nodes[i%len(nodes)].flags.Set(fmt.Sprintf("%08d", i), strings.Repeat("y", 76)))
		return 100 // the size by the map's accounting
	}
}

// A busy state must not run repairs while no change is lost. The long form logs the traffic of each case.
func TestBusyStateTraffic(t *testing.T) {
	for _, tt := range []struct {
		name     string
		prepare  workload
		isSecure bool
	}{
		{"map with identities", mapWrites, true},
		{"counters", tinyChanges, false},
		{"counters with identities", tinyChanges, true},
	} {
		for _, roundTrip := range []time.Duration{time.Millisecond, 120 * time.Millisecond} {
			t.Run(fmt.Sprint(tt.name, " ", roundTrip), func(t *testing.T) {
				if tt.isSecure && (tt.name != "map with identities" || roundTrip == time.Millisecond) {
					testwait.LongOnly(t)
				}
				simulate(t, func(t *testing.T, w *world) {
					if tt.isSecure {
						w.secure("")
					}
					w.SetLinks(parleytest.Link{RoundTrip: roundTrip})
					w.measureTraffic(tt.prepare)
				})
			})
		}
	}
}

// measureTraffic makes 200 changes a second on four nodes for 20 s. It logs the traffic above the idle level per byte
// of change delivered, and fails the test if a node repairs its copy.
func (w *world) measureTraffic(prepare workload) {
	nodes := w.startAll(4)
	change := prepare(w, nodes)
	time.Sleep(10 * time.Second)
	idle := w.trafficOf(func() { time.Sleep(42 * time.Second) }) / 2
	for i := range nodes { // opens the connections
		change(i)
	}
	time.Sleep(5 * time.Second)

	needed := 0
	before, _ := repairs(nodes)
	sent := w.trafficOf(func() {
		for i := range 4000 {
			needed += change(i) * (len(nodes) - 1)
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(time.Second)
	})
	if after, _ := repairs(nodes); after > before {
		w.t.Errorf("got %d repairs, want none because nothing was lost", after-before)
	}
	ratio := float64(sent-idle) / float64(needed)
	w.t.Logf("changes %d KiB, idle %d KiB, sent %d KiB: %.2f times", needed>>10, idle>>10, sent>>10, ratio)
}

func (w *world) trafficOf(f func()) int {
	before := w.Traffic()
	f()
	return w.Traffic() - before
}

// keepBusy calls change ten times a second, until the test ends.
func (w *world) keepBusy(change func(i int)) {
	var busy sync.WaitGroup
	w.t.Cleanup(busy.Wait)
	busy.Go(func() {
		for i := 0; await.Sleep(w.t.Context(), 100*time.Millisecond); i++ {
			change(i)
		}
	})
}

// A key that is written on one node must be readable on another after only the network delay.
func TestSteadyWritesAreSentImmediately(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		must(t, nodes[0].flags.Set("opens", "the connection"))
		for i := range 100 {
			time.Sleep(20 * time.Millisecond)
			key := fmt.Sprint("session", i)
			must(t, nodes[0].flags.Set(key, "ada"))
			time.Sleep(2 * time.Millisecond) // two round trips
			if !have(nodes, key, "ada")() {
				t.Fatalf("%s has not arrived", key)
			}
		}
	})
}

func TestBusyStateRepairsWhatIsLost(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(4)
		for i := range 3000 { // a large map is audited too rarely to hide a missing repair
			must(t, nodes[0].flags.Set(fmt.Sprint(i), "x"))
		}
		time.Sleep(5 * time.Second)
		for _, n := range nodes[:2] {
			w.keepBusy(func(i int) { _ = n.flags.Set(n.Name(), fmt.Sprint(i)) })
		}
		w.Cut("n0")
		w.Converge()
		must(t, nodes[0].flags.Set("in a hole", "1"))
		must(t, nodes[3].flags.Set("last words", "1"))
		time.Sleep(time.Second)
		w.Kill("n3")
		w.Heal()
		w.Converge()
		for _, key := range []string{"in a hole", "last words"} {
			w.within(5*time.Second, key, have(nodes[:3], key, "1"))
		}

		time.Sleep(5 * time.Second)
		before, _ := repairs(nodes)
		time.Sleep(15 * time.Second)
		if after, _ := repairs(nodes); after > before {
			t.Errorf("got %d more repairs after convergence, want none", after-before)
		}
	})
}

func TestBusyStateSpreadsWhatWasNeverSent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var a, b, c words
		shared := w.shareWords(w.bare("a"), &a, "")
		w.shareWords(w.bare("b"), &b, "")
		w.keepBusy(func(int) { _ = shared.Send([]byte("busy")) })
		time.Sleep(5 * time.Second)
		w.shareWords(w.bare("c"), &c, "stored")
		w.within(10*time.Second, "b has the initial state of c", b.is("busy stored"))
		w.Stop("c")
		must(t, b.Merge([]byte("unsent")))
		w.within(3*time.Minute, "a has the change that b merged locally", a.is("busy stored unsent"))
	})
}

func TestLargeValueIsSentOnceAndBlocksNoOtherState(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(3)
		var here, there words
		shared := w.shareWords(nodes[0].Node, &here, "")
		w.shareWords(nodes[2].Node, &there, "")
		time.Sleep(5 * time.Second)
		w.SetLink("n0", "n2", slowLink)
		value := strings.Repeat("x", 500_000)
		sent := w.trafficOf(func() {
			must(t, nodes[0].flags.Set("k", value))
			time.Sleep(3 * time.Second)
			must(t, shared.Send([]byte("quick")))
			w.within(3*time.Second, "a change to another state overtakes the value", there.is("quick"))
			time.Sleep(30 * time.Second)
		})
		if !have(nodes, "k", value)() || sent > 2*len(value)*11/10 {
			t.Errorf("the value is missing or was sent twice: got %d bytes of traffic", sent)
		}
	})
}

func TestOverwrittenValueIsNotSent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		w.SetLinks(slowLink)
		var value string
		for i := range 200 { // three times the link's bandwidth
			value = fmt.Sprintf("%010000d", i)
			must(t, nodes[0].flags.Set("status", value))
			time.Sleep(100 * time.Millisecond)
		}
		if queued := nodes[0].stats().QueuedBytes; queued > 10*len(value) {
			t.Errorf("got %d queued bytes, want at most 10 values", queued)
		}
		w.within(3*time.Second, "the last value arrives", have(nodes, "status", value))
		if count, _ := repairs(nodes); count > 0 {
			t.Errorf("got %d repairs, want none", count)
		}
	})
}

func TestBusyMapGetsTheKeyOfAWriterThatLeftDuringALongPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(4)
		w.fill(nodes[0])
		w.Cut("n2", "n3")
		w.Converge()
		must(t, nodes[3].flags.Set("k", "v"))
		w.Stop("n3")
		time.Sleep(25 * time.Minute)
		w.keepBusy(func(i int) { _ = nodes[0].flags.Set("busy", fmt.Sprint(i)) })
		w.Heal()
		w.Converge()
		w.within(5*time.Second, "all have the key", have(nodes[:3], "k", "v"))
	})
}

func TestBusyMapSpreadsKeysHandedOverByClosedCopy(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(4)
		w.keepBusy(func(i int) { _ = nodes[0].flags.Set("busy", fmt.Sprint(i)) })
		job := w.prepare("job")
		must(t, job.flags.Set("k", "v"))
		time.Sleep(time.Second)
		must(t, job.Join(t.Context()))
		must(t, job.flags.Close())
		w.within(5*time.Second, "all have the key", have(nodes, "k", "v"))
	})
}

func TestClosingOtherMapsDelaysNoChange(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		for i, room := range w.shareMany(nodes[0], 50) {
			must(t, nodes[0].flags.Set("rooms", fmt.Sprint(i)))
			must(t, room.Close())
		}
		must(t, nodes[0].flags.Set("k", "v"))
		w.within(500*time.Millisecond, "the change arrives", have(nodes, "k", "v"))
	})
}
