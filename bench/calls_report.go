package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

// The table of calls compares these peers, with bodies of callSize bytes. The tests of orders are also listed under
// that size, but have their own bodies.
var callPeers = []string{"ask-tls", "nats-tls", "grpc-tls", "ask-tls-before"}

const callSize = 64

// A callRow is one figure of one test.
type callRow struct {
	test, title string
	figure      func(sample) float64
}

var callRows = []callRow{
	{"burst", "burst of 64 calls that wait 300 µs, µs", p50},
	{"behind", "quick call behind one that waits, µs", p50},
	{"many", "plain call, 64 callers, calls/s", rate},
	{"many", "… CPU µs per call", cpu},
	{"many", "… allocations per call", allocsPerCall},
	{"production", "production call, 64 callers, calls/s", rate},
	{"production", "… CPU µs per call", cpu},
	{"production", "… allocations per call", allocsPerCall},
	{"production-wait", "production call that waits 300 µs, 64 callers, calls/s", rate},
	{"production-wait", "… CPU µs per call", cpu},
	{"production-wait", "… allocations per call", allocsPerCall},
	{"production-rtt", "production call that waits 300 µs, one caller, µs", p50},
	{"nested", "order of 10 items, protobuf, 64 callers, calls/s", rate},
	{"nested", "… CPU µs per call", cpu},
	{"nested-json", "the same order, Parley with its default JSON, 64 callers, calls/s", rate},
	{"nested-json", "… CPU µs per call", cpu},
	{"structs", "order of 680 items, protobuf, 8 callers, calls/s", rate},
	{"structs", "… CPU µs per call", cpu},
	{"floats", "64 KiB of floats, protobuf, 8 callers, calls/s", rate},
	{"floats", "… CPU µs per call", cpu},
	{"bytes", "64 KiB of bytes, protobuf, 8 callers, calls/s", rate},
	{"bytes", "… CPU µs per call", cpu},
}

func allocsPerCall(s sample) float64 { return s.allocs / 1e6 }

// isInCalls reports whether the table of calls needs the measurement k.
func isInCalls(k key) bool {
	return k.size == callSize && slices.Contains(callPeers, k.peer) &&
		slices.ContainsFunc(callRows, func(r callRow) bool { return r.test == k.test })
}

// calls prints the table of calls, with the rows that were measured.
func (b *bench) calls(w io.Writer) {
	ours := callPeers[0]
	others := slices.DeleteFunc(slices.Clone(callPeers[1:]), func(p string) bool { return !slices.Contains(b.peers, p) })
	var lines [][]string
	for _, row := range callRows {
		keyOf := func(peer string) key { return key{row.test, callSize, peer, 2} }
		figures := func(peer string) []float64 { return b.values(keyOf(peer), row.figure) }
		samples := slices.Clone(b.samples[keyOf(ours)])
		cells := []string{row.title, short(median(measured(figures(ours))))}
		for _, peer := range others {
			samples = append(samples, b.samples[keyOf(peer)]...)
			cells = append(cells, short(median(measured(figures(peer)))), spread(ratios(figures(ours), figures(peer))))
		}
		if len(samples) > 0 {
			lines = append(lines, append(cells, marks(samples)))
		}
	}
	if len(lines) == 0 {
		return
	}
	head := []string{"test", titles[ours]}
	for _, peer := range others {
		head = append(head, titles[peer], "×")
	}
	head = append(head, "disturbed")

	fmt.Fprint(w, "\n## Calls\n\nEach × is Parley's figure divided by the one to its left. Above 1 is better for rates, and below 1 for all other rows.\n")
	fmt.Fprintf(w, "\n| %s |\n|---|%s\n", strings.Join(head, " | "), strings.Repeat("---:|", len(head)-1))
	for _, cells := range lines {
		fmt.Fprintf(w, "| %s |\n", strings.Join(cells, " | "))
	}
}
