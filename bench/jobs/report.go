package main

import "github.com/parley-mesh/parley/bench/internal/figures"

func printRates(results []result) {
	figures.PrintHead(1, "jobs a second", "Parley", "shared outbox", "JetStream", "Redis", "ratio to JetStream", "ratio to Redis", "shared to local")
	for _, r := range results {
		if r.arrival == lone {
			continue // its rate is that of the pauses
		}
		ours := r.series(parley, rate)
		toJetStream := ours.Over(r.series(jetStream, rate)).RatioAndRange()
		toRedis := ours.Over(r.series(redis, rate)).RatioAndRange()
		sharedToLocal := r.series(shared, rate).Over(ours).RatioAndRange()
		r.printRow(r.title, rate, figures.Series.Figure, toJetStream, toRedis, sharedToLocal)
		if r.work > 0 {
			r.printRow("the same, as a share of what the slots allow", slotShare, figures.Series.Ratio, "", "", "")
		}
	}
}

func printCosts(results []result) {
	figures.PrintHead(1, "for each job", "Parley", "shared outbox", "JetStream", "Redis")
	for _, r := range results {
		if r.hasSlowDisk {
			continue // being traced costs CPU
		}
		r.printRow(r.title+": servers' CPU, µs", cpu, figures.Series.Figure)
		r.printRow(r.title+": written to disk, KB", written, figures.Series.Figure)
		if r.arrival == lone {
			r.printRow(r.title+": until its handler begins, µs", delay, figures.Series.Figure)
		}
	}
}

// printRow prints a quantity for each system, and then further cells.
func (r result) printRow(title string, q quantity, format func(figures.Series) string, further ...string) {
	cells := []string{title}
	for _, s := range systems {
		cells = append(cells, format(r.series(s, q)))
	}
	figures.PrintRow(append(cells, further...)...)
}
