// Command jobs measures stored jobs from a Python producer to a Python worker. It prints Markdown.
//
// Parley is two secured agents with data directories, and the worker is the one member of a group. Beside it are
// a JetStream work queue and a Redis stream, each one server without TLS. All sync a job before they confirm it.
// The system "shared" adds a third agent, which hosts a shared outbox.
// The files are in TMPDIR. METHOD.md says how each system is driven.
//
// Each row has new servers and a warm-up. Then the systems take turns within each round. The tables have the medians
// of the rounds, and of the ratios within a round. A lost, repeated or damaged job ends the run.
package main

import (
	"flag"
	"log"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// arrival is how the jobs of a row come.
type arrival int

const (
	backlog arrival = iota // all are stored before the worker begins
	flood                  // each caller stores the next job when its last is confirmed
	lone                   // the caller pauses after each job
)

// row is one kind of load.
type row struct {
	name, title    string
	arrival        arrival
	callers, slots int
	jobs           int           // in a round
	work           time.Duration // for which the handler sleeps
	hasSlowDisk    bool
}

func (r row) String() string { return r.name }

var rows = []row{
	{name: "backlog", title: "a backlog, one slot", arrival: backlog, callers: 64, slots: 1, jobs: 1000},
	{name: "slots", title: "a backlog, four slots, jobs of 10 ms, slow disk", arrival: backlog, callers: 64, slots: 4, jobs: 400,
		work: 10 * time.Millisecond, hasSlowDisk: true},
	{name: "many", title: "64 callers and slots", arrival: flood, callers: 64, slots: 64, jobs: 5000},
	{name: "one", title: "one caller", arrival: flood, callers: 1, slots: 1, jobs: 600},
	{name: "one-slow", title: "one caller, slow disk", arrival: flood, callers: 1, slots: 1, jobs: 120, hasSlowDisk: true},
	{name: "lone", title: "a lone job", arrival: lone, callers: 1, slots: 1, jobs: 40},
}

func main() {
	log.SetFlags(0)
	rounds := flag.Int("rounds", 5, "how often each measurement is made")
	scale := flag.Float64("scale", 1, "multiplies the number of jobs in a round")
	rowNames := flag.String("rows", rig.Names(rows), "to measure")
	systemNames := flag.String("systems", rig.Names(systems), "to measure")
	program := flag.String("parley", "", "the program to measure (default: build it)")
	flag.Parse()
	if *rounds < 1 {
		log.Fatalf("-rounds is %d; give at least 1", *rounds)
	}
	chosenRows := rig.Choose(rows, *rowNames)
	chosenSystems := rig.Choose(systems, *systemNames)

	r := rig.New(*program)
	defer r.Close()
	var results []result
	for _, row := range chosenRows {
		log.Print(row.title)
		row.jobs = max(1, int(float64(row.jobs)**scale))
		results = append(results, measureRow(r, row, chosenSystems, *rounds))
	}
	printRates(results)
	printCosts(results)
}
