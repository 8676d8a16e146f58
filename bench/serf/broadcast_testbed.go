package main

import (
	"log"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

const (
	drainInterval  = 500 * time.Millisecond // spans at least two gossip rounds of either system
	quietIntervals = 2                      // consecutive intervals with negligible traffic that finish a row
)

// testbed measures workloads on one cluster.
type testbed struct {
	rig     *rig.Rig
	cluster broadcaster
	current atomic.Pointer[tally]
	calls   sync.WaitGroup

	idleRate    float64 // the whole cluster's bytes per second
	needsWarmUp bool
	warmSenders int
	lossy       bool
}

func newTestbed(r *rig.Rig, s system) *testbed {
	b := &testbed{rig: r, needsWarmUp: s.name != serfName} // Serf has no connections to open
	b.cluster = s.start(r, func(node int, body []byte) {
		if t := b.current.Load(); t != nil {
			t.receive(node, body, time.Now())
		}
	})
	b.measureIdle()
	return b
}

func (b *testbed) close() {
	b.cluster.close()
	b.calls.Wait()
	b.rig.StopAll()
}

func (b *testbed) measure(w workload) outcome {
	s := w.schedule()
	if b.needsWarmUp && w.pace != single && b.warmSenders < s.senders {
		b.run(schedule{count: s.senders, interval: time.Second / steadyRate, senders: s.senders})
		b.warmSenders = s.senders
	}
	b.setLoss(w.lossy)
	o := b.run(s)
	b.setLoss(false)
	if o.firstError != nil {
		log.Printf("  %s: the first refusal was: %v", w, o.firstError)
	}
	return o
}

func (b *testbed) setLoss(lossy bool) {
	if lossy == b.lossy {
		return
	}
	b.lossy = lossy
	percent := 0
	if lossy {
		percent = lossPercent
	}
	for _, host := range b.cluster.network() {
		host.SetLoss(percent)
	}
}

// traffic returns the bytes that the hosts have exchanged so far.
func (b *testbed) traffic() float64 {
	var total int64
	for _, host := range b.cluster.network() {
		total += host.Traffic()
	}
	return float64(total) / 2 // each packet was counted at both ends
}

func (b *testbed) measureIdle() {
	start, before := time.Now(), b.traffic()
	time.Sleep(*window)
	b.idleRate = (b.traffic() - before) / time.Since(start).Seconds()
	log.Printf("  idle: each node sends %.0f bytes per second, which are subtracted", b.idleRate/float64(*nodes))
}

// run sends the schedule's messages, and waits up to -drain until they are delivered and their traffic has subsided.
func (b *testbed) run(s schedule) outcome {
	t := newTally(s, *nodes)
	b.current.Store(t)
	start, before := time.Now(), b.traffic()
	excess := func() float64 { return b.traffic() - before - b.idleRate*time.Since(start).Seconds() }
	b.offer(t)

	deadline, total, quiet := time.Now().Add(*drain), excess(), 0
	for finished := false; !finished && time.Now().Before(deadline); {
		time.Sleep(drainInterval)
		complete := t.complete()
		if complete {
			b.setLoss(false) // Parley's state exchanges continue as long as packets are lost
		}
		previous := total
		total = excess()
		if hasSubsided(total-previous, total, b.idleRate*drainInterval.Seconds()) {
			quiet++
		} else {
			quiet = 0
		}
		finished = complete && quiet >= quietIntervals
	}
	o := t.outcome(total)
	o.truncated = quiet < quietIntervals
	return o
}

// hasSubsided reports whether the bytes that the last interval added to a total are negligible. Both exclude the idle
// bytes of an interval, which vary, so up to half of those are tolerated as noise.
func hasSubsided(added, total, idle float64) bool { return added <= idle/2+total/200 }

// offer starts each call at its scheduled time, whether or not earlier calls have returned.
func (b *testbed) offer(t *tally) {
	start := time.Now()
	for i := range t.count {
		time.Sleep(time.Until(start.Add(time.Duration(i) * t.interval)))
		body := t.call(i, time.Now())
		b.calls.Go(func() { t.returned(i, b.cluster.broadcast(t.sender(i), body)) })
	}
	if lag := time.Since(start) - time.Duration(t.count-1)*t.interval; lag > 100*time.Millisecond {
		log.Printf("  the last call started %v late, so the load was lower than stated", lag.Round(time.Millisecond))
	}
}
