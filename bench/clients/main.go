// Command clients compares Parley's Go and Python clients with those of NATS. It prints Markdown.
//
// Every agent, server and program is a process of its own on this machine. A caller or publisher uses the first agent
// or server, and the echo service or subscriber the second. Programs reach agents by their unix sockets, and NATS
// by TCP on loopback, its only way. "Secured" agents have identities, so they speak TLS to each other.
//
// The Go programs use package client and nats.go. The Python programs use clients/python and nats-py.
//
//   - Lone request: the median time of one request after another.
//   - By name, by group: requests a second with 64 outstanding. NATS has a subject, and a queue group.
//   - Publishes, pushes: messages a second that reach one receiver. At most 8,192 or 2 MiB are under way, so none is dropped.
//     Package client confirms every publish, so 64 goroutines publish, and with nats.go each calls Publish and then Flush.
//     Neither Python client waits for a confirmation.
//   - Pushes and broadcasts from Go: 64 goroutines send to one listener. A push is compared with Publish and Flush, and a
//     broadcast, which waits for the handler, with a request.
//
// A second table has the CPU time of the Go requests, for secured agents and for one NATS server.
//
// With -options it prints another table: the CPU time of secured agents for a message with a header or an option,
// as a multiple of that for a plain one.
//
// Each round takes every measurement once, with the systems in rotating order. A wrong or lost message ends the run.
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
	rounds := flag.Int("rounds", 7, "how often each measurement is made")
	duration := flag.Duration("duration", 300*time.Millisecond, "of one measurement, and of its warm-up")
	rowNames := flag.String("rows", "", "to measure, among "+rig.Names(plainTable().rows)+"\nor with -options "+rig.Names(optionsTable().rows))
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
	rows := withBases(rig.Choose(t.rows, cmp.Or(*rowNames, rig.Names(t.rows))))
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
}

// runRole runs this program as one of its own children, if role names one.
func runRole(role string, args []string) bool {
	defer profile.Start()()
	switch role {
	case "serve":
		runService(args)
	case "request":
		runCaller(args)
	case "publish", "push", "broadcast":
		runPublisher(role, args)
	default:
		return false
	}
	return true
}
