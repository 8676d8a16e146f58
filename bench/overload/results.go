package main

import (
	"fmt"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
)

type results map[key]result

type key struct {
	system string
	load   float64
}

// A result holds the figures of one system at one load. A series omits the rounds in which its figure is
// undefined, such as the latency when no call succeeded.
type result struct {
	goodput      figures.Series // percent of capacity
	p50, p99     figures.Series // of successful calls, in milliseconds
	failed       figures.Series // percent of calls
	notDelivered figures.Series // percent of failures
	sendLag      figures.Series // p99, in milliseconds
}

// withRound returns r extended by a round in which calls finished within the given duration.
func (r result) withRound(calls []record, duration time.Duration) result {
	var latencies, lags figures.Series
	var failed, notDelivered float64
	for _, c := range calls {
		lags = append(lags, milliseconds(c.sent-c.scheduled))
		if latency := c.finished - c.scheduled; c.err == nil && latency <= deadline {
			latencies = append(latencies, milliseconds(latency))
			continue
		}
		failed++
		if isNotDelivered(c.err) {
			notDelivered++
		}
	}
	r.goodput = append(r.goodput, 100*float64(len(latencies))/(capacity*duration.Seconds()))
	if len(calls) > 0 {
		r.failed = append(r.failed, 100*failed/float64(len(calls)))
		r.sendLag = append(r.sendLag, lags.Percentile(99))
	}
	if len(latencies) > 0 {
		r.p50 = append(r.p50, latencies.Percentile(50))
		r.p99 = append(r.p99, latencies.Percentile(99))
	}
	if failed > 0 {
		r.notDelivered = append(r.notDelivered, 100*notDelivered/failed)
	}
	return r
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func printTable(p plan, res results) {
	figures.PrintHead(2, "offered load", "system", "goodput, % of capacity", "p50, ms", "p99, ms",
		"failed, % of calls", "NOT DELIVERED, % of failures", "p99 send lag, ms")
	for _, load := range p.loads {
		label := fmt.Sprintf("%g×", load)
		for _, s := range p.systems {
			r := res[key{s.name, load}]
			if s.name != parleyName {
				r.notDelivered = nil // only Parley's errors have this outcome
			}
			figures.PrintRow(label, s.title, r.goodput.Figure(), r.p50.Figure(), r.p99.Figure(),
				r.failed.Figure(), r.notDelivered.Figure(), r.sendLag.Figure())
			label = ""
		}
	}
}
