// Command clients measures programs that talk to their agents over the client protocol, beside programs that talk
// to NATS servers. It prints Markdown.
//
// Every agent, server and program is a process of its own on this machine. A caller or publisher uses the first agent
// or server, and the echo service or subscriber the second. Programs reach agents by their unix sockets, and NATS
// by TCP on loopback, its only way. "Secured" agents have identities, so they speak TLS to each other.
//
// The Go program is one minimal client with the frames of either protocol. In Python, Parley has its real client
// from clients/python, and NATS a minimal one with the same calls.
//
//   - Lone request: the median time of one request after another.
//   - By name, by group: requests a second with 64 outstanding. NATS has a subject, and a queue group.
//   - Publishes: messages a second that reach one subscriber. At most 8,192 or 2 MiB are under way, so none is dropped.
//
// Each round takes every measurement once, with the systems in rotating order. A wrong or lost message ends the run.
// The table has the medians of the rounds, and the median of the ratios to two NATS servers within a round.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"time"
)

// test is one kind of measurement.
type test struct {
	name, title string
	to          string // the receiver of requests; empty for publishes
	outstanding int
}

var tests = []test{
	{"lone", "lone request, µs", serviceNode, 1},
	{"name", "requests a second, by name", serviceNode, 64},
	{"group", "by group", serviceGroup, 64},
	{"publish", "publishes a second", "", 0},
}

// load is a client program with a size of body.
type load struct {
	language string
	size     int
}

var loads = []load{{"Go", 64}, {"Go", 16 << 10}, {"Python", 64}}

// row has the samples of one load and test: by system, one for each round.
type row struct {
	load
	test
	samples map[string][]sample
}

type sample struct {
	figure float64 // microseconds for a lone request, and otherwise messages a second
	cpu    float64 // microseconds of the agents or servers for each message
}

func main() {
	log.SetFlags(0)
	if len(os.Args) > 1 && runRole(os.Args[1], os.Args[2:]) {
		return
	}
	rounds := flag.Int("rounds", 9, "how often each measurement is made")
	duration := flag.Duration("duration", 400*time.Millisecond, "of one measurement")
	only := flag.String("only", "", `take only the rows that contain this in the form "Go 64 name", "Go 16384 lone" or "Python 64 publish"`)
	names := flag.String("systems", strings.Join(systemNames, ","), "to measure")
	program := flag.String("parley", "", "the program to measure (default: build it)")
	flag.Parse()
	if *rounds < 1 {
		log.Fatalf("-rounds is %d; give at least 1", *rounds)
	}

	b := newBench(*program)
	defer b.close()
	var systems []*system
	for name := range strings.SplitSeq(*names, ",") {
		systems = append(systems, b.startSystem(name))
	}
	rows := selectRows(*only)
	for round := range *rounds {
		log.Printf("round %d of %d", round+1, *rounds)
		first := round % len(systems)
		b.measureRound(rows, slices.Concat(systems[first:], systems[:first]), *duration)
	}
	report(os.Stdout, rows, systems)
}

func selectRows(only string) (rows []*row) {
	for _, l := range loads {
		for _, t := range tests {
			if strings.Contains(fmt.Sprint(l.language, " ", l.size, " ", t.name), only) {
				rows = append(rows, &row{l, t, make(map[string][]sample)})
			}
		}
	}
	return rows
}

// runRole runs this program as one of its own children, if role names one.
func runRole(role string, args []string) bool {
	switch role {
	case "nats":
		runNATS(args)
	case "serve":
		runService(args)
	case "request":
		runCaller(args)
	case "publish":
		runPublisher(args)
	default:
		return false
	}
	return true
}

// must ends the run for an error. Its children end with it.
func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
