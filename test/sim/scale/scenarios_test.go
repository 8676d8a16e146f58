//go:build integration && unix

package scale

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

var random = testwait.Rand("scale")

func upTo(d time.Duration) time.Duration { return time.Duration(random.Int64N(int64(d))) }

// scenarios run in this order on one cluster.
var scenarios = []struct {
	name    string
	run     func(*world)
	simOnly bool
}{
	{"start", (*world).startAll, false},
	{"idle", (*world).idle, false},
	{"change", (*world).change, false},
	{"broadcast", (*world).broadcast, false},
	{"best-effort", (*world).bestEffort, true},
	{"state", (*world).shareState, false},
	{"starve", (*world).starve, true},
	{"restart", (*world).restart, true},
	{"kill", (*world).killSome, false},
	{"cut", (*world).cutInHalves, true},
	{"quarter", (*world).killQuarter, false},
}

func waited(d time.Duration) time.Duration { return d }

func p99(all []time.Duration) time.Duration {
	slices.Sort(all)
	return all[(len(all)*99+99)/100-1]
}

// pick returns the slots of random live nodes other than the seed.
func (w *world) pick(count int) []int {
	live := slices.DeleteFunc(random.Perm(len(w.slots)), func(slot int) bool { return slot == 0 || !w.slots[slot].live() })
	return live[:min(count, len(live))]
}

// startAll starts the nodes at random times within ten seconds. The reported time is measured from the end of that
// period.
func (w *world) startAll() {
	const span = 10 * time.Second
	began := time.Now()
	step := span / time.Duration(len(w.slots))
	for slot := range w.slots {
		time.Sleep(step*time.Duration(slot) + upTo(step) - time.Since(began))
		w.start(slot)
	}
	w.agree("start", func(time.Duration) time.Duration { return time.Since(began) - span })
}

// idle measures resource use after the startup gossip has ended. Memory is live heap plus stacks, and includes the
// harness.
func (w *world) idle() {
	time.Sleep(time.Duration(len(w.slots)) * 65 * time.Millisecond)
	for last, began := time.Hour, time.Now(); w.net == nil && time.Since(began) < *limit; { // with real sockets, wait until CPU use stops falling
		before := cpuTime()
		time.Sleep(2 * time.Second)
		used := cpuTime() - before
		if used < time.Second && used > last*9/10 {
			break
		}
		last = used
	}
	nodes := float64(len(w.slots))
	runtime.GC()
	if w.net == nil {
		const span = 10 * time.Second
		before := cpuTime()
		time.Sleep(span)
		w.cells["cpu"] = fmt.Sprintf("%.2f %%", 100*(cpuTime()-before).Seconds()/span.Seconds()/nodes)
	} else {
		before := sent(w.net.Counts())
		time.Sleep(*idleTime)
		w.cells["traffic"] = fmt.Sprintf("%.1f KB/s", 2*float64(sent(w.net.Counts())-before)/1000/idleTime.Seconds()/nodes)
		w.locked(func() { w.cells["idle"] = fmt.Sprintf("%d in %.0f min", w.wronglyFailed, idleTime.Minutes()) })
		runtime.GC()
	}
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	w.cells["memory"] = fmt.Sprintf("%.1f MiB", float64(m.HeapAlloc+m.StackInuse)/(1<<20)/nodes)
}

// sent estimates the bytes on the wire, including IP headers, TCP handshakes and acknowledgments.
func sent(c simnet.Counts) int { return c.Bytes + 28*c.Packets + 52*(2*c.Segments+3*c.Dials) }

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func (w *world) change() {
	for _, slot := range w.pick(10) {
		w.locked(func() { w.slots[slot].changed = time.Now() })
		if err := w.slots[slot].change(); err != nil {
			w.t.Fatal(err)
		}
		time.Sleep(1500 * time.Millisecond)
	}
	w.agree("change", func(time.Duration) time.Duration { return p99(w.changes) })
}

// broadcast sends twenty messages from one node. With so few, the p99 is the slowest one: usually the first, which
// has to dial.
func (w *world) broadcast() {
	n, ok := w.slots[1].node.(parleyNode)
	if !ok {
		return
	}
	var took []time.Duration
	for range 20 {
		began := time.Now()
		receipt, err := n.Broadcast.Reliable(w.t.Context(), "news", make([]byte, 1024))
		if err != nil || len(receipt.Handled) != len(w.slots)-1 {
			w.t.Fatalf("%d members handled the broadcast: %v", len(receipt.Handled), err)
		}
		took = append(took, time.Since(began))
	}
	w.cells["broadcast"] = fmt.Sprintf("%d ms", p99(took).Milliseconds())
}

// bestEffort sends a hundred messages of 100 bytes per second from one node, for three seconds. Each body starts with
// the time of its sending.
func (w *world) bestEffort() {
	const count = 300
	n, ok := w.slots[1].node.(parleyNode)
	if !ok {
		return
	}
	for range count {
		body := make([]byte, 100)
		binary.BigEndian.PutUint64(body, uint64(time.Now().UnixNano()))
		if err := n.Broadcast.BestEffort("news", body); err != nil {
			w.t.Fatal(err)
		}
		time.Sleep(10 * time.Millisecond)
	}
	time.Sleep(time.Second)
	w.mu.Lock()
	defer w.mu.Unlock()
	if want := count * (len(w.slots) - 1); len(w.broadcasts) != want {
		w.t.Fatalf("got %d deliveries, want %d", len(w.broadcasts), want)
	}
	slowest := p99(w.broadcasts)
	if slowest > 50*time.Millisecond {
		w.t.Errorf("the p99 latency is %v, want at most 50 ms", slowest)
	}
	w.cells["best-effort"] = fmt.Sprintf("%.1f ms", slowest.Seconds()*1000)
}

func (w *world) handleBroadcast(_ context.Context, m broadcast.Message) error {
	if !m.Reliable {
		sent := time.Unix(0, int64(binary.BigEndian.Uint64(m.Body)))
		w.locked(func() { w.broadcasts = append(w.broadcasts, time.Since(sent)) })
	}
	return nil
}

// starve lets a tenth of the nodes run for only 10 ms after each stall of up to 5 s, for a minute.
func (w *world) starve() {
	var wg sync.WaitGroup
	began, before := time.Now(), sent(w.net.Counts())
	for _, slot := range w.pick(len(w.slots) / 10) {
		wg.Go(func() {
			for time.Since(began) < time.Minute {
				w.slots[slot].process.Stall(upTo(5 * time.Second))
				time.Sleep(10 * time.Millisecond)
			}
		})
	}
	wg.Wait()
	time.Sleep(20 * time.Second) // let suspicions resolve
	rate := 2 * float64(sent(w.net.Counts())-before) / 1000 / time.Since(began).Seconds() / float64(len(w.slots))
	w.agree("starve", waited)
	w.locked(func() { w.cells["starve"] = fmt.Sprintf("%d; %.1f KB/s", w.wronglyFailed, rate) })
}

// restart kills a tenth of the nodes over one minute, and restarts each immediately.
func (w *world) restart() {
	slots := w.pick(len(w.slots) / 10)
	for _, slot := range slots {
		w.kill(slot)
		w.start(slot)
		time.Sleep(time.Minute / time.Duration(len(slots)))
	}
	w.agree("restart", func(time.Duration) time.Duration { return w.missing })
}

func (w *world) killSome() {
	for _, slot := range w.pick(5) {
		w.kill(slot)
		time.Sleep(time.Second)
	}
	w.agree("kill", func(time.Duration) time.Duration { return p99(w.deaths) })
}

func (w *world) cutInHalves() {
	if w.bare {
		return // memberlist never dials a dead node again
	}
	w.locked(func() { w.cut = true })
	heal := w.net.Add(simnet.Fault{Cut: true, Hits: func(from, to netip.Addr) bool { return from.As4()[2]%2 != to.As4()[2]%2 }})
	time.Sleep(2 * time.Minute)
	heal()
	w.agree("cut", waited)
	w.locked(func() { w.cut = false })
}

func (w *world) killQuarter() {
	for _, slot := range w.pick(len(w.slots) / 4) {
		w.kill(slot)
	}
	w.agree("quarter", waited)
}
