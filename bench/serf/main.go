// Command serf compares Parley's queries or broadcasts with the queries or user events of Serf, on clusters of real
// agents. It needs root, ip and nsenter, and nft for packet loss. ../METHOD.md describes the method.
package main

import (
	"flag"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

var (
	broadcasts = flag.Bool("broadcasts", false, "compare broadcasts instead of queries; changes the defaults to -nodes 30 -rounds 3 -settle 25s -window 2s")

	program = flag.String("parley", "", "the parley `program` to measure; default: that of this repository")
	nodes   = flag.Int("nodes", 50, "nodes in each cluster; a tenth of them have the tag role=web")
	rounds  = flag.Int("rounds", 9, "how often each row is measured")
	settle  = flag.Duration("settle", 90*time.Second, "the pause after a cluster has started, in which the traffic of its joins subsides")
	window  = flag.Duration("window", 3*time.Second, "how long idle traffic, and the traffic of a query, is counted")

	rowNames    = flag.String("rows", rig.Names(defaultWorkloads), "the broadcast workloads to measure, among "+rig.Names(allWorkloads))
	systemNames = flag.String("systems", rig.Names(allSystems), "the systems whose broadcasts are measured")
	duration    = flag.Duration("duration", 2*time.Second, "how long broadcasts are sent at a fixed rate")
	rate        = flag.Int("rate", 5000, "broadcasts per second in the row sustained")
	drain       = flag.Duration("drain", 12*time.Second, "the longest wait for deliveries and retransmissions after the last broadcast")
)

func main() {
	flag.Parse()
	if !*broadcasts {
		compareQueries()
		return
	}
	*nodes, *rounds, *settle, *window = 30, 3, 25*time.Second, 2*time.Second
	flag.Parse() // explicit flags override these defaults
	compareBroadcasts()
}

func nodeName(i int) string { return fmt.Sprintf("node%03d", i) }

// ratio is like Series.RatioAndRange, with a third decimal for ratios near zero.
func ratio(s figures.Series) string {
	if len(s) == 0 {
		return ""
	}
	return fmt.Sprintf("%.3f (%.3f to %.3f)", s.Median(), slices.Min(s), slices.Max(s))
}
