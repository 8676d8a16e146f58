// Command jobs measures stored jobs from a producer process to a worker process. It prints Markdown.
//
// The system "parley" is two secured agents with data directories, and the worker is the one member of a group.
// "shared" adds a third agent, which hosts a shared outbox. In "embedded", the producer and the worker are the nodes.
// They are compared with a JetStream work queue and a Redis stream, each one server without TLS. All sync a job before
// they acknowledge it. The files are in TMPDIR. METHOD.md describes how each system is driven.
//
// Each row has new servers and a warm-up. Then the systems take turns within each round. The tables have the medians
// of the rounds, and of the ratios within a round. A lost, repeated or damaged job fails the run.
package main

import (
	"flag"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/bench/jobs/roles"
)

// plan is what the flags select.
type plan struct {
	rows       []row
	systems    []system
	rounds     int
	clients    language
	program    string
	profileDir string
}

func main() {
	log.SetFlags(0)
	if len(os.Args) == 3 && os.Args[1] == roleCommand {
		runRole(os.Args[2])
		return
	}
	p := parseFlags()
	if p.profileDir != "" {
		dir := rig.Must(os.MkdirTemp("", "bench"))
		defer os.RemoveAll(dir)
		p.program = buildWithProfileHook(dir)
	}
	r := rig.New(p.program)
	defer r.Close()
	var results []result
	for _, row := range p.rows {
		began := time.Now()
		results = append(results, p.measureRow(r, row))
		log.Printf("%s with %d bytes took %v", row, row.size, time.Since(began).Round(time.Second))
	}
	printRates(results)
	printRatios(results)
	printCosts(results)
}

func parseFlags() (p plan) {
	flag.IntVar(&p.rounds, "rounds", 5, "how often each measurement is made")
	scale := flag.Float64("scale", 1, "multiplies the number of jobs in a round")
	rowNames := flag.String("rows", rig.Names(rows), "to measure")
	sizeList := flag.String("sizes", "64,4096,262144", "of a job in bytes, for the rows many, one and lone; the others use 64")
	systemNames := flag.String("systems", rig.Names(systems), "to measure")
	clients := flag.String("clients", string(goClients), "go, or python, which skips the system embedded and all sizes but 64")
	flag.StringVar(&p.program, "parley", "", "the program to measure (default: build it)")
	flag.StringVar(&p.profileDir, "cpuprofile", "", "write a CPU profile of each Parley process to this `directory`")
	flag.Parse()

	p.rows = sizeRows(rig.Choose(rows, *rowNames), parseSizes(*sizeList), *scale)
	p.systems = rig.Choose(systems, *systemNames)
	p.clients = language(*clients)
	if p.clients == pythonClients {
		p.rows = slices.DeleteFunc(p.rows, func(r row) bool { return r.size != smallJob })
		p.systems = slices.DeleteFunc(p.systems, func(s system) bool { return s == embedded })
	}
	switch {
	case p.rounds < 1:
		log.Fatalf("-rounds is %d; give at least 1", p.rounds)
	case p.clients != goClients && p.clients != pythonClients:
		log.Fatalf("-clients is %q; give go or python", p.clients)
	case len(p.rows) == 0 || len(p.systems) == 0:
		log.Fatal("-clients python measures only jobs of 64 bytes, and not the system embedded")
	case p.profileDir != "" && (p.program != "" || p.clients != goClients):
		log.Fatal("-cpuprofile builds the agent and uses Go clients; omit -parley and -clients")
	}
	return p
}

func parseSizes(list string) (sizes []int) {
	for field := range strings.SplitSeq(list, ",") {
		size, err := strconv.Atoi(field)
		if err != nil || size < roles.MinSize {
			log.Fatalf("-sizes has %q; give numbers of bytes, each at least %d", field, roles.MinSize)
		}
		sizes = append(sizes, size)
	}
	return sizes
}
