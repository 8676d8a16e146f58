package main

import (
	"fmt"
	"slices"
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
	Goodput      figures.Series // percent of capacity
	P50, P99     figures.Series // of successful calls, in milliseconds
	Failed       figures.Series // percent of calls
	NotDelivered figures.Series // percent of failures
	SendLag      figures.Series // p99, in milliseconds
}

// withRound returns r extended by a round in which calls finished within the given duration.
func (r result) withRound(svc service, calls []record, duration time.Duration) result {
	var latencies, lags figures.Series
	var failed, notDelivered float64
	for _, c := range calls {
		lags = append(lags, milliseconds(c.sent-c.scheduled))
		if latency := c.finished - c.scheduled; c.err == nil && latency <= svc.deadline {
			latencies = append(latencies, milliseconds(latency))
			continue
		}
		failed++
		if isNotDelivered(c.err) {
			notDelivered++
		}
	}
	r.Goodput = append(r.Goodput, 100*float64(len(latencies))/(svc.capacity*duration.Seconds()))
	if len(calls) > 0 {
		r.Failed = append(r.Failed, 100*failed/float64(len(calls)))
		r.SendLag = append(r.SendLag, lags.Percentile(99))
	}
	if len(latencies) > 0 {
		r.P50 = append(r.P50, latencies.Percentile(50))
		r.P99 = append(r.P99, latencies.Percentile(99))
	}
	if failed > 0 {
		r.NotDelivered = append(r.NotDelivered, 100*notDelivered/failed)
	}
	return r
}

// plus returns r extended by the rounds of other.
func (r result) plus(other result) result {
	return result{
		Goodput:      slices.Concat(r.Goodput, other.Goodput),
		P50:          slices.Concat(r.P50, other.P50),
		P99:          slices.Concat(r.P99, other.P99),
		Failed:       slices.Concat(r.Failed, other.Failed),
		NotDelivered: slices.Concat(r.NotDelivered, other.NotDelivered),
		SendLag:      slices.Concat(r.SendLag, other.SendLag),
	}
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
				r.NotDelivered = nil // only Parley's errors have this outcome
			}
			figures.PrintRow(label, s.title, r.Goodput.Figure(), r.P50.Figure(), r.P99.Figure(),
				r.Failed.Figure(), r.NotDelivered.Figure(), r.SendLag.Figure())
			label = ""
		}
	}
}
