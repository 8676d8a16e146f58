// Command ports measures a TCP program that is reached by name, beside "ssh -L" and socat with TLS. It prints Markdown.
//
// Each system is two processes on this machine, between this program's client and its server. All authenticate
// both sides. Agents get their ports from [[port]] tables, or from the commands expose and connect. ssh runs with
// its default cipher and with AES-GCM, and socat with its default buffer and with one of 64 KiB, and without Nagle's delay.
//
//   - Round trip: the median time of 64 bytes there and back, on one connection.
//   - Throughput: of one connection in one direction, until the server has confirmed the last byte.
//   - New connection: the median time of a connection with one round trip.
//
// Each round takes every measurement once, with the systems in rotating order. The table has the medians of the
// rounds, and the median of the ratios within a round.
//
// A second table has the growth of each agent's peak resident memory under many connections: when each has had one
// round trip, and when all have then echoed 1 MiB at once.
package main

import (
	"flag"
	"fmt"
	"log"
	"slices"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// test is one kind of measurement at a local address.
type test struct {
	title   string
	measure func(addr string, d time.Duration) float64
}

var tests = []test{{"round trip, µs", roundTrip}, {"MB/s", throughput}, {"new connection, µs", newConnection}}

func main() {
	log.SetFlags(0)
	rounds := flag.Int("rounds", 15, "how often each measurement is made")
	duration := flag.Duration("duration", 200*time.Millisecond, "of one measurement")
	connections := flag.Int("connections", 1000, "for the table of memory")
	program := flag.String("parley", "", "the program to measure (default: build it)")
	flag.Parse()

	r := rig.New(*program)
	defer r.Close()
	m := &machine{Rig: r, server: startServer()}
	ours := []*system{m.agents("agents, `[[port]]`", byConfiguration), m.agents("agents, commands", byCommands)}
	if *rounds > 0 {
		compare(slices.Concat(ours, m.ssh(), m.socat()), *rounds, *duration)
	}
	fmt.Printf("\n| %d connections, MiB | calling agent, idle | offering agent, idle | calling, busy | offering, busy |\n", *connections)
	fmt.Println("| --- | ---: | ---: | ---: | ---: |")
	for _, s := range ours {
		idle, busy := memory(s, *connections)
		fmt.Printf("| %s | %d | %d | %d | %d |\n", s.title, idle[0], idle[1], busy[0], busy[1])
	}
}

// compare prints the figures of all systems, and the ratios of the first to each.
func compare(systems []*system, rounds int, d time.Duration) {
	type cell struct{ system, test int }
	samples := make(map[cell]figures.Series)
	for round := range rounds {
		for t, test := range tests {
			for i := range systems {
				c := cell{(i + round) % len(systems), t}
				samples[c] = append(samples[c], test.measure(systems[c.system].addr, d))
			}
		}
	}
	fmt.Print("| |")
	for _, test := range tests {
		fmt.Printf(" %s | ratio |", test.title)
	}
	fmt.Println("\n| --- | ---: | ---: | ---: | ---: | ---: | ---: |")
	for i, s := range systems {
		fmt.Printf("| %s |", s.title)
		for t := range tests {
			ours, theirs := samples[cell{0, t}], samples[cell{i, t}]
			fmt.Printf(" %.0f | %s |", theirs.Median(), ours.Over(theirs).Ratio())
		}
		fmt.Println()
	}
}
