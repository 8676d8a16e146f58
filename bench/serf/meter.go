package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// cluster is the agents of one system, each with a program that echoes queries.
type cluster interface {
	agents() []*rig.Process

	// query asks all nodes, or the tagged ones. It returns the time until the last reply, and the number of replies.
	query(asker int, toTenth bool) (last time.Duration, replies int)

	// warmRepeats is the number of warm queries whose traffic is averaged, so that it stands out from the idle traffic.
	warmRepeats() int
}

// meter measures the queries of one cluster.
type meter struct {
	cluster

	// Bytes sent and received per second by the mean node and by the median node. Only the mean includes the state
	// exchanges that a few nodes perform in each window.
	idleRates, typicalIdleRates figures.Series
}

func newMeter(c cluster) *meter { return &meter{cluster: c} }

// traffic calls f, waits for the end of the window, and returns each node's bytes and the time that has passed.
func (m *meter) traffic(f func()) (bytes []float64, seconds float64) {
	start := time.Now()
	for _, agent := range m.agents() {
		bytes = append(bytes, -float64(agent.HostTraffic()))
	}
	f()
	time.Sleep(time.Until(start.Add(*window)))
	seconds = time.Since(start).Seconds()
	for i, agent := range m.agents() {
		bytes[i] += float64(agent.HostTraffic())
	}
	return bytes, seconds
}

func (m *meter) measureIdle() {
	bytes, seconds := m.traffic(func() {})
	m.idleRates = append(m.idleRates, sum(bytes)/float64(len(bytes))/seconds)
	m.typicalIdleRates = append(m.typicalIdleRates, figures.Series(bytes).Median()/seconds)
}

func (m *meter) describeIdle() string {
	return fmt.Sprintf("%.0f (%.0f to %.0f)", m.idleRates.Median(), slices.Min(m.idleRates), slices.Max(m.idleRates))
}

// measure adds one round to results. The time is that of the first query, which finds the agents idle.
func (m *meter) measure(row *row, results *results, asker int) {
	expected, repeats := *nodes, 1
	if row.toTenth {
		expected -= firstTagged()
	}
	if row.isWarm {
		repeats = m.warmRepeats()
	}
	bytes, seconds := m.traffic(func() {
		for i := range repeats {
			last, replies := m.query(asker, row.toTenth)
			results.missing += expected - replies
			if i == 0 {
				results.millis = append(results.millis, float64(last.Microseconds())/1000)
			}
		}
	})
	total := sum(bytes) - m.idleRates.Median()*seconds*float64(len(bytes))
	results.bytes = append(results.bytes, total/float64(repeats)/2) // each packet was counted at both ends
	if row.toTenth {
		bystanders := figures.Series(slices.Delete(bytes[:firstTagged()], asker, asker+1))
		extra := bystanders.Median() - m.typicalIdleRates.Median()*seconds
		results.bystanderBytes = append(results.bystanderBytes, extra/float64(repeats))
	}
}

func sum(values []float64) (total float64) {
	for _, v := range values {
		total += v
	}
	return total
}
