// Command clients compares Parley's Go and Python clients with those of NATS. It prints Markdown.
//
// Every agent, server and program is a process of its own on this machine. A caller or publisher uses the first agent
// or server, and the echo service or subscriber the second. Programs reach agents by their unix sockets, and NATS
// by TCP on loopback, its only way. "Secured" agents have identities, so they speak TLS to each other.
//
// The Go programs use package client and nats.go. The Python programs use clients/python and nats-py.
//
//   - Loop of publishes: one goroutine calls PublishAsync, or Publish of nats.go, and finally Flush.
//   - Confirmed publishes: 64 goroutines call Publish, which with nats.go is followed by Flush.
//   - Requests: requests a second with 64 outstanding. By group, NATS has a queue group.
//   - Lone request: the median time of one request after another.
//   - parley.blocking: 64 threads make requests to the Go service. Its ratios compare it with the Go client.
//
// Only the library slows a Go publisher down. Its rate counts the messages that reach one receiver, and the table has the
// number that each system lost. A ratio above 1 means that Parley is faster, except for the ratio of CPU time.
//
// The flag -rows selects further rows:
//
//   - Publishes from Python: neither client waits for a confirmation. At most 8,192 are under way, so none is dropped.
//   - Pushes and broadcasts from Go: 64 goroutines send to one listener. A push is compared with Publish and Flush, and a
//     broadcast, which waits for the handler, with a request.
//
// With -cpu, a second table has the CPU time of the Go requests, for secured agents and for one NATS server.
//
// With -options it prints another table: the CPU time of secured agents for a message with a header or an option,
// as a multiple of that for a plain one.
//
// Each round takes every measurement once, with the systems in rotating order. A wrong message or a failed call ends the run.
// The tables have the medians of the rounds, and of the ratios within a round.
package main

import (
	"cmp"
	"flag"
	"log"
	"os"
	"time"

	"github.com/parley-mesh/parley/bench/internal/profile"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

var profileDir = flag.String("cpuprofile", "", "write a CPU profile of each Go client process to this `directory`")

func main() {
	log.SetFlags(0)
	if len(os.Args) > 1 && runRole(os.Args[1], os.Args[2:]) {
		return
	}
	wantsOptions := flag.Bool("options", false, "measure what headers and options cost")
	wantsCPU := flag.Bool("cpu", false, "also print the CPU time of concurrent Go requests")
	rounds := flag.Int("rounds", 7, "how often each measurement is made")
	duration := flag.Duration("duration", 300*time.Millisecond, "of one measurement, and of its warm-up")
	rowNames := flag.String("rows", "", "to measure, among "+rig.Names(plainTable().allRows())+"\nor with -options "+rig.Names(optionsTable().rows))
	systemNames := flag.String("systems", "", "to measure, among "+rig.Names(plainTable().systems))
	program := flag.String("parley", "", "the program to measure (default: build it)")
	flag.Parse()
	if *rounds < 1 {
		log.Fatalf("-rounds is %d; give at least 1", *rounds)
	}
	t := plainTable()
	if *wantsOptions {
		t = optionsTable()
	}
	rows := withBases(rig.Choose(t.allRows(), cmp.Or(*rowNames, rig.Names(t.rows))))
	systems := rig.Choose(t.systems, cmp.Or(*systemNames, rig.Names(t.systems)))

	r := rig.New(*program)
	defer r.Close()
	var running []*servers
	for _, s := range systems {
		running = append(running, s.start(r))
	}
	for round := range *rounds {
		log.Printf("round %d of %d", round+1, *rounds)
		measureRound(r, rows, rig.InTurn(running, round), *duration)
	}
	t.print(rows)
	if *wantsCPU {
		printRequestCPU(rows)
	}
}

// runRole runs this program as one of its own children, if role names one.
func runRole(role string, args []string) bool {
	defer profile.Start()()
	switch role {
	case "serve":
		runService(args)
	case "request":
		runCaller(args)
	case "loop", "publish", "push", "broadcast":
		runPublisher(role, args)
	default:
		return false
	}
	return true
}
