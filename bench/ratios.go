package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

// comparison is a row of the table of ratios: a figure of one peer, divided by that of another in the same rounds.
type comparison struct {
	peer string
	test string
	size int
	what func(sample) float64
	to   string // the other peer; "" for the allocations of peer itself
}

var comparisons = []comparison{
	{"sp", "rtt-pinned", 64, p50, "raw"},
	{"sp", "rtt-pinned", 1 << 10, p50, "raw"},
	{"sp", "many", 64, rate, "raw"},
	{"sp", "many", 1 << 10, rate, "raw"},
	{"sp", "many", 64 << 10, rate, "raw"},
	{"sp", "oneway", 64, rate, "raw"},
	{"sp", "oneway", 1 << 10, rate, "raw"},
	{"sp", "oneway", 64 << 10, rate, "raw"},
	{"sp", "many", 64, allocs, ""},
	{"sp", "first", 64, p50, "raw"},
	{"unicast", "rtt-pinned", 64, p50, "sp"},
	{"unicast", "rtt-pinned", 1 << 10, p50, "sp"},
	{"unicast", "many", 64, rate, "sp"},
	{"unicast", "many", 1 << 10, rate, "sp"},
	{"unicast", "many", 64 << 10, rate, "sp"},
	{"unicast", "oneway", 64, rate, "sp"},
	{"unicast", "oneway", 1 << 10, rate, "sp"},
	{"unicast", "oneway", 64 << 10, rate, "sp"},
	{"unicast", "many", 64, allocs, ""},
	{"unicast", "first", 64, p50, "sp"},
	{"unicast-tls", "rtt-pinned", 64, p50, "raw-tls"},
	{"unicast-tls", "many", 64, rate, "raw-tls"},
	{"unicast-tls", "many", 1 << 10, rate, "raw-tls"},
	{"unicast-tls", "many", 64 << 10, rate, "raw-tls"},
	{"unicast-tls", "oneway", 64, rate, "raw-tls"},
	{"unicast-tls", "oneway", 1 << 10, rate, "raw-tls"},
	{"unicast-tls", "oneway", 64 << 10, rate, "raw-tls"},
	{"unicast-20to1", "many", 64, rate, "unicast"},
	{"unicast-20to1", "oneway", 64, rate, "unicast"},
	{"unicast-1to20", "many", 64, rate, "unicast"},
	{"unicast-1to20", "oneway", 64, rate, "unicast"},
	{"unicast-own", "many", 64, rate, "raw-own"},
	{"unicast-own", "many", 1 << 10, rate, "raw-own"},
	{"unicast-own", "many", 64 << 10, rate, "raw-own"},
	{"unicast-own", "oneway", 64, rate, "raw-own"},
	{"unicast-own", "oneway", 1 << 10, rate, "raw-own"},
	{"unicast-own", "oneway", 64 << 10, rate, "raw-own"},
}

// measured returns the figure of each round.
func (b *bench) measured(c comparison) []float64 {
	xs := b.values(c.key(c.peer), c.what)
	if c.to != "" {
		return ratios(xs, b.values(c.key(c.to), c.what))
	}
	for i := range xs {
		xs[i] /= 1e6 // allocations are counted for a million messages
	}
	return measured(xs)
}

// compare prints the comparisons whose tests were made.
func (b *bench) compare(w io.Writer) {
	tested := slices.DeleteFunc(slices.Clone(comparisons), func(c comparison) bool { return b.samples[c.key(c.peer)] == nil })
	if len(tested) == 0 {
		return
	}
	fmt.Fprint(w, "\n## What each layer costs\n\n× of a round trip or a first message is of its time (p50), and else of the rate.\n")
	fmt.Fprint(w, "\n| | test | measured | |\n|---|---|---:|---|\n")
	for _, c := range tested {
		unit := "allocations"
		if c.to != "" {
			unit = "× " + titles[c.to]
		}
		fmt.Fprintf(w, "| %s | %s, %s | %s | %s |\n", titles[c.peer], c.test, bytesOf(c.size), spread(b.measured(c)), unit)
	}
}

func (c comparison) key(peer string) key {
	if c.test == "first" && strings.HasPrefix(peer, "unicast") {
		return key{c.test, c.size, peer, firstCluster}
	}
	return key{c.test, c.size, peer, 2}
}

// isCompared reports whether a comparison needs the measurement k.
func isCompared(k key) bool {
	return slices.ContainsFunc(comparisons, func(c comparison) bool { return c.key(c.peer) == k || c.key(c.to) == k })
}
