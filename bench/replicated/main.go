// Command replicated measures a replicated outbox on three secured agents. It prints Markdown.
//
// It compares the job rate with a three-replica JetStream work queue, times the pauses when the leader stops and when a
// follower returns from a partition, and reads the memory and disk usage of servers with a full outbox. The files are in
// TMPDIR. METHOD.md has the details.
package main

import (
	"flag"
	"log"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// callTimeout is long enough that a failover is a pause and not an error.
const callTimeout = time.Minute

type options struct {
	rounds   int
	duration time.Duration
	stored   int
	size     int
	baseline string
}

// part is one table.
type part struct {
	name string
	run  func(*rig.Rig, options)
}

func (p part) String() string { return p.name }

var parts = []part{
	{"rate", func(r *rig.Rig, o options) { measureRates(r, o, remote) }},
	{"rate-followers", func(r *rig.Rig, o options) { measureRates(r, o, onFollowers) }},
	{"pause", func(r *rig.Rig, o options) { measurePauses(r, o, 100) }},
	{"pause-backlog", func(r *rig.Rig, o options) { measurePauses(r, o, o.stored) }},
	{"pause-load", measurePausesUnderLoad},
	{"full", measureFullOutbox},
}

func main() {
	log.SetFlags(0)
	var o options
	flag.IntVar(&o.rounds, "rounds", 3, "how often each rate and pause is measured")
	flag.DurationVar(&o.duration, "duration", 2*time.Second, "of one measurement of a rate")
	flag.IntVar(&o.stored, "stored", 200_000, "the number of jobs in pause-backlog")
	flag.IntVar(&o.size, "size", 4096, "bytes in each job and result of the full outbox")
	flag.StringVar(&o.baseline, "baseline", "", "a second program, with which pause-load compares the first")
	partNames := flag.String("parts", rig.Names(parts), "to measure")
	program := flag.String("parley", "", "the program to measure (default: build it)")
	flag.Parse()
	if o.rounds < 1 {
		log.Fatalf("-rounds is %d; give at least 1", o.rounds)
	}
	chosen := rig.Choose(parts, *partNames)

	r := rig.New(*program)
	defer r.Close()
	for _, p := range chosen {
		began := time.Now()
		p.run(r, o)
		r.StopAll()
		log.Printf("%s took %v", p, time.Since(began).Round(time.Second))
	}
}
