package main

import "github.com/parley-mesh/parley/bench/internal/figures"

// systemTitles are in the order of systems.
var systemTitles = []string{"embedded", "agents", "shared outbox", "JetStream", "Redis"}

func printHead(title string) { figures.PrintHead(1, append([]string{title}, systemTitles...)...) }

func printRates(results []result) {
	printHead("jobs a second")
	for _, r := range results {
		if r.arrival == lone {
			continue // its rate is that of the pauses
		}
		r.printRow(r.label(), rate, figures.Series.Figure)
		if r.work > 0 {
			r.printRow("the same, as a share of what the slots allow", slotShare, figures.Series.Ratio)
		}
	}
}

func printRatios(results []result) {
	figures.PrintHead(1, "ratio of rates",
		"embedded / JetStream", "embedded / Redis", "agents / JetStream", "agents / Redis", "shared / local")
	for _, r := range results {
		if r.arrival == lone {
			continue
		}
		ratio := func(a, b system) string { return r.series(a, rate).Over(r.series(b, rate)).RatioAndRange() }
		figures.PrintRow(r.label(), ratio(embedded, jetStream), ratio(embedded, redis), ratio(parley, jetStream), ratio(parley, redis),
			ratio(shared, parley))
	}
}

func printCosts(results []result) {
	printHead("for each job")
	for _, r := range results {
		if r.disk == countedDisk {
			r.printRow(r.label()+": syncs", syncs, figures.Series.Figure)
		}
		if r.disk != plainDisk {
			continue // being traced costs CPU
		}
		r.printRow(r.label()+": servers' CPU, µs", serverCPU, figures.Series.Figure)
		r.printRow(r.label()+": CPU with clients, µs", totalCPU, figures.Series.Figure)
		r.printRow(r.label()+": written to disk, KB", written, figures.Series.Figure)
		if r.arrival == lone {
			r.printRow(r.label()+": until its handler begins, µs", delay, figures.Series.Figure)
		}
	}
}

// printRow prints a quantity for each system.
func (r result) printRow(title string, q quantity, format func(figures.Series) string) {
	cells := []string{title}
	for _, s := range systems {
		cells = append(cells, format(r.series(s, q)))
	}
	figures.PrintRow(cells...)
}
