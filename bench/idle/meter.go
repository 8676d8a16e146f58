package main

import (
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// counter is something that the kernel counts for a process.
type counter int

const (
	wakeUps counter = iota
	bytes
	cpuMicroseconds
	counterCount
)

// reading has the sums of the counters at one time.
type reading struct {
	at     time.Time
	counts [counterCount]int64
}

// meter counts for some processes, from start to stop.
type meter struct {
	processes   []*rig.Process
	first, last reading
}

func (m *meter) start() { m.first = m.read() }

func (m *meter) stop() { m.last = m.read() }

func (m *meter) read() reading {
	return reading{time.Now(), [counterCount]int64{
		wakeUps:         rig.Sum(m.processes, (*rig.Process).WakeUps),
		bytes:           rig.Sum(m.processes, (*rig.Process).HostTraffic),
		cpuMicroseconds: rig.Sum(m.processes, (*rig.Process).CPU).Microseconds(),
	}}
}

// rate returns a table's cell with the count for each process and second.
func (m *meter) rate(c counter) string {
	if len(m.processes) == 0 {
		return ""
	}
	each := float64(m.last.counts[c]-m.first.counts[c]) / float64(len(m.processes))
	return figures.Format(each / m.last.at.Sub(m.first.at).Seconds())
}
