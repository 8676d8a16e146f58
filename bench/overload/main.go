// Command overload measures goodput and latency against offered load, for a Parley group, gRPC and a NATS
// queue group with the same worker limit. It prints a Markdown table, and with -svg it also draws a chart.
// With -bottlenecks, the limit is instead a link, or a pool or a mutex inside the handler.
//
// The load is open-loop: calls are sent on a schedule, whether or not earlier calls have been answered.
// METHOD.md in the parent directory describes the measurement and the configuration of each system.
package main

import (
	"flag"
	"log"
	"os"
	"slices"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// A plan specifies the measurements of a run.
type plan struct {
	systems    []system
	loads      []float64 // multiples of capacity, in ascending order
	duration   time.Duration
	seed       uint64
	rounds     int
	profileDir string
}

var bottleneckDefaults = []string{"-rounds=1", "-duration=5s", "-loads=1.2,2", "-systems=parley,grpc,nats"}

func main() {
	log.SetFlags(0)
	runIfChild(os.Args[1:])
	rounds := flag.Int("rounds", 3, "number of times to repeat each measurement")
	duration := flag.Duration("duration", 1500*time.Millisecond, "duration of one measurement, excluding its warm-up")
	loadList := flag.String("loads", "0.5,0.9,1.1,1.5,3,10", "offered loads, as multiples of capacity")
	systemList := flag.String("systems", "parley,grpc,grpc-reject,nats", "systems to measure, from "+rig.Names(allSystems))
	seed := flag.Uint64("seed", 1, "seed for the arrival times")
	chartFile := flag.String("svg", "", "write a chart to `file`")
	withBottlenecks := flag.Bool("bottlenecks", false, "measure links and queues inside handlers, with other defaults; the links need root")
	rowList := flag.String("rows", rig.Names(bottlenecks), "rows to measure with -bottlenecks")
	profileDir := flag.String("cpuprofile", "", "with -bottlenecks, write a CPU profile of each process to `directory`")
	flag.Parse()
	if *withBottlenecks {
		rig.Check(flag.CommandLine.Parse(slices.Concat(bottleneckDefaults, os.Args[1:])))
	}
	loads, err := parseLoads(*loadList)
	switch {
	case err != nil:
		log.Fatalf("-loads: %v", err)
	case *rounds < 1 || *duration <= 0:
		log.Fatal("-rounds and -duration must be positive")
	case *withBottlenecks && *chartFile != "":
		log.Fatal("-bottlenecks has no chart")
	case !*withBottlenecks && (*rowList != rig.Names(bottlenecks) || *profileDir != ""):
		log.Fatal("-rows and -cpuprofile require -bottlenecks")
	case flag.NArg() > 0:
		log.Fatalf("unexpected argument %q", flag.Arg(0))
	}
	p := plan{rig.Choose(allSystems, *systemList), loads, *duration, *seed, *rounds, *profileDir}
	rows := rig.Choose(bottlenecks, *rowList)

	dir := rig.Must(os.MkdirTemp("", "bench"))
	defer os.RemoveAll(dir)
	issueIdentities(dir)
	if *withBottlenecks {
		p.measureBottlenecks(rows, dir)
		return
	}
	res := results{}
	for round := range *rounds {
		log.Printf("round %d of %d", round+1, *rounds)
		p.measureRound(round, dir, res)
	}
	printTable(p, res)
	if *chartFile != "" {
		rig.Check(os.WriteFile(*chartFile, drawChart(p, res), 0o644))
	}
}

// measureRound measures every system at every load, and adds the figures to res. It starts new processes, so
// that the heaviest load of one round cannot affect the lightest load of the next.
func (p plan) measureRound(round int, dir string, res results) {
	callers := map[string]callFunc{}
	for _, s := range p.systems {
		call, stop := s.start(dir)
		defer stop()
		callers[s.name] = call
	}
	for _, load := range p.loads {
		sched := limitedGroup.newSchedule(load, p.duration, p.seed, round)
		for _, s := range rig.InTurn(p.systems, round) {
			k := key{s.name, load}
			res[k] = res[k].withRound(limitedGroup, limitedGroup.offer(sched, callers[s.name]), p.duration)
		}
	}
}
