package main

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
)

// goal is a figure to reach, as a ratio of two peers in the same rounds or as a
// figure of one.
type goal struct {
	peer  string
	test  string
	size  int
	what  func(sample) float64
	to    string // the peer it is compared with; "" for the figure itself
	limit float64
	most  bool   // the limit is the most it may be, and else the least
	unit  string // of a figure itself
}

var goals = []goal{
	{"sp", "rtt-pinned", 64, p50, "raw", 0.8, true, ""},
	{"sp", "rtt-pinned", 1 << 10, p50, "raw", 0.8, true, ""},
	{"sp", "many", 64, rate, "raw", 1.1, false, ""},
	{"sp", "many", 1 << 10, rate, "raw", 1.1, false, ""},
	{"sp", "many", 64 << 10, rate, "raw", 0.9, false, ""},
	{"sp", "oneway", 64, rate, "raw", 0.7, false, ""},
	{"sp", "oneway", 1 << 10, rate, "raw", 0.8, false, ""},
	{"sp", "oneway", 64 << 10, rate, "raw", 1, false, ""},
	{"sp", "many", 64, allocs, "", 0, true, perMessage},
	{"sp", "first", 64, p50, "raw", 1.1, true, ""},
	{"unicast", "rtt-pinned", 64, p50, "sp", 1 / 0.95, true, ""},
	{"unicast", "rtt-pinned", 1 << 10, p50, "sp", 1 / 0.95, true, ""},
	{"unicast", "many", 64, rate, "sp", 0.8, false, ""},
	{"unicast", "many", 1 << 10, rate, "sp", 0.8, false, ""},
	{"unicast", "many", 64 << 10, rate, "sp", 0.9, false, ""},
	{"unicast", "oneway", 64, rate, "sp", 0.8, false, ""},
	{"unicast", "oneway", 1 << 10, rate, "sp", 0.9, false, ""},
	{"unicast", "oneway", 64 << 10, rate, "sp", 0.9, false, ""},
	{"unicast", "many", 64, allocs, "", 1, true, perMessage},
	{"unicast", "first", 64, p50, "sp", 1.5, true, ""},
	{"unicast-tls", "rtt-pinned", 64, p50, "raw-tls", 1 / 0.8, true, ""},
	{"unicast-tls", "many", 64, rate, "raw-tls", 0.8, false, ""},
	{"unicast-tls", "many", 1 << 10, rate, "raw-tls", 0.8, false, ""},
	{"unicast-tls", "many", 64 << 10, rate, "raw-tls", 0.8, false, ""},
	{"unicast-tls", "oneway", 64, rate, "raw-tls", 0.8, false, ""},
	{"unicast-tls", "oneway", 1 << 10, rate, "raw-tls", 0.8, false, ""},
	{"unicast-tls", "oneway", 64 << 10, rate, "raw-tls", 0.8, false, ""},
	{"unicast-20to1", "many", 64, rate, "unicast", 0.8, false, ""},
	{"unicast-20to1", "oneway", 64, rate, "unicast", 0.8, false, ""},
	{"unicast-1to20", "many", 64, rate, "unicast", 0.8, false, ""},
	{"unicast-1to20", "oneway", 64, rate, "unicast", 0.8, false, ""},
	{"unicast-own", "many", 64, rate, "raw-own", 0.8, false, ""},
	{"unicast-own", "many", 1 << 10, rate, "raw-own", 0.8, false, ""},
	{"unicast-own", "many", 64 << 10, rate, "raw-own", 0.8, false, ""},
	{"unicast-own", "oneway", 64, rate, "raw-own", 0.8, false, ""},
	{"unicast-own", "oneway", 1 << 10, rate, "raw-own", 0.8, false, ""},
	{"unicast-own", "oneway", 64 << 10, rate, "raw-own", 0.8, false, ""},
}

// perMessage is the unit of allocations here.
const perMessage = "allocations"

// noise is how many allocations of a message are those of the run itself.
const noise = 0.05

// measured is what was measured in each round.
func (b *bench) measured(g goal) []float64 {
	xs := b.values(g.key(g.peer), g.what)
	if g.to != "" {
		return ratios(xs, b.values(g.key(g.to), g.what))
	}
	if g.unit == perMessage {
		for i := range xs {
			xs[i] /= 1e6
		}
	}
	return measured(xs)
}

// goals shows those of which the test was made.
func (b *bench) goals(w io.Writer) {
	tested := slices.DeleteFunc(slices.Clone(goals), func(g goal) bool { return b.samples[g.key(g.peer)] == nil })
	if len(tested) == 0 {
		return
	}
	fmt.Fprint(w, "\n## Goals\n\n× of a round trip or a first message is of its time (p50), and else of the rate.\n")
	fmt.Fprint(w, "\n| | test | goal | measured | |\n|---|---|---:|---:|---|\n")
	for _, g := range tested {
		xs := b.measured(g)
		x := median(xs)
		sign, unit, met := "≥", g.unit, x >= g.limit
		if g.to != "" {
			unit = "× " + titles[g.to]
		}
		if g.most {
			sign, met = "≤", x <= g.limit
		}
		if g.unit == perMessage {
			met = x <= g.limit+noise
		}
		fmt.Fprintf(w, "| %s | %s, %s | %s %s | %s | %s |\n", titles[g.peer], g.test, bytesOf(g.size),
			sign+" "+short(g.limit), unit, spread(xs), mark(x, met))
	}
}

func (g goal) key(peer string) key {
	if g.test == "first" && strings.HasPrefix(peer, "unicast") {
		return key{g.test, g.size, peer, firstCluster}
	}
	return key{g.test, g.size, peer, 2}
}

// hasGoal reports whether a goal needs the measurement k.
func hasGoal(k key) bool {
	return slices.ContainsFunc(goals, func(g goal) bool { return g.key(g.peer) == k || g.key(g.to) == k })
}

// mark tells whether a goal is met, and of what was not measured nothing.
func mark(x float64, met bool) string {
	switch {
	case math.IsNaN(x):
		return ""
	case met:
		return "met"
	}
	return "**short**"
}
