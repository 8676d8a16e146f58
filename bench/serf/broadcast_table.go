package main

import (
	"fmt"
	"math"
	"slices"

	"github.com/parley-mesh/parley/bench/internal/figures"
)

// outcome is one round of one workload on one system.
type outcome struct {
	delivered  float64 // as a fraction of all calls times all other nodes
	refused    float64 // as a fraction of all calls
	duplicates int
	firstError error

	// These are undefined if nothing was delivered.
	median, p99 float64 // in milliseconds
	bytes       float64 // per delivery

	truncated bool // the traffic had not subsided when counting stopped
}

// outcomes has one outcome for each round.
type outcomes []outcome

func medianOf(o outcome) float64 { return o.median }
func p99Of(o outcome) float64    { return o.p99 }
func bytesOf(o outcome) float64  { return o.bytes }

// series returns a figure of the rounds in which something was delivered.
func (all outcomes) series(figure func(outcome) float64) (s figures.Series) {
	for _, o := range all {
		if o.delivered > 0 {
			s = append(s, figure(o))
		}
	}
	return s
}

// over returns the ratios of a figure, for the rounds in which both systems delivered something.
func (all outcomes) over(other outcomes, figure func(outcome) float64) (s figures.Series) {
	for round := range min(len(all), len(other)) {
		if all[round].delivered > 0 && other[round].delivered > 0 {
			s = append(s, figure(all[round])/figure(other[round]))
		}
	}
	return s
}

// cells returns the columns from "delivered" to "bytes per delivery".
func (all outcomes) cells() []string {
	var delivered, refused figures.Series
	duplicates, truncated := 0, false
	for _, o := range all {
		delivered, refused = append(delivered, o.delivered), append(refused, o.refused)
		duplicates += o.duplicates
		truncated = truncated || o.truncated
	}
	share := percent(delivered.Median())
	if worst := percent(slices.Min(delivered)); worst != share {
		share += " (worst " + worst + ")"
	}
	bytes := all.series(bytesOf).Figure()
	if truncated && bytes != "" {
		bytes = "≥ " + bytes
	}
	return []string{share, percent(refused.Median()), fmt.Sprint(duplicates), millis(all.series(medianOf)), millis(all.series(p99Of)), bytes}
}

// percent prints a fraction with up to two decimals, and prints 0% and 100% only if they are exact.
func percent(fraction float64) string {
	hundredths := math.Round(fraction * 10_000)
	if fraction > 0 && fraction < 1 {
		hundredths = min(max(hundredths, 1), 9_999)
	}
	return fmt.Sprintf("%g%%", hundredths/100)
}

// millis is like Series.Figure, with a second decimal below one millisecond.
func millis(s figures.Series) string {
	if len(s) > 0 && s.Median() < 1 {
		return fmt.Sprintf("%.2f", s.Median())
	}
	return s.Figure()
}

type broadcastRow struct{ workload, system string }

type broadcastTable map[broadcastRow]outcomes

func (t broadcastTable) add(w workload, s system, o outcome) {
	row := broadcastRow{w.name, s.name}
	t[row] = append(t[row], o)
}

func (t broadcastTable) print(workloads []workload, systems []system) {
	figures.PrintHead(2, fmt.Sprint(*nodes, " nodes"), "system", "delivered", "refused", "duplicates", "median, ms", "p99, ms",
		"bytes per delivery", "median / Serf's", "bytes / Serf's")
	for _, w := range workloads {
		for _, s := range systems {
			rounds := t[broadcastRow{w.name, s.name}]
			var serf outcomes
			if s.name != serfName {
				serf = t[broadcastRow{w.name, serfName}]
			}
			ratios := []string{ratio(rounds.over(serf, medianOf)), ratio(rounds.over(serf, bytesOf))}
			figures.PrintRow(slices.Concat([]string{w.title(), s.name}, rounds.cells(), ratios)...)
		}
	}
}
