// Command serf compares Parley's queries with those of Serf, on two clusters of real agents. It needs root, ip and
// nsenter. ../METHOD.md describes the method.
package main

import (
	"flag"
	"fmt"
	"log"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

var (
	program = flag.String("parley", "", "the parley `program` to measure; default: that of this repository")
	nodes   = flag.Int("nodes", 50, "nodes in each cluster; a tenth of them have the tag role=web")
	rounds  = flag.Int("rounds", 9, "how often each row is measured")
	settle  = flag.Duration("settle", 90*time.Second, "the pause before the first round, in which Parley's idle connections close")
	window  = flag.Duration("window", 3*time.Second, "how long the traffic of a query is counted")
)

// payload is the body of each request and reply.
var payload = make([]byte, 64)

// row is one kind of query.
type row struct {
	toTenth, isWarm bool
	parley, serf    results
}

// results are one system's measurements of a row.
type results struct {
	millis, bytes, bystanderBytes figures.Series
	missing                       int // replies that never arrived
}

func main() {
	flag.Parse()
	// Each round needs two askers. The seed and the tagged nodes do not qualify.
	if *nodes < 10 || *nodes > 250 || *rounds < 1 || 1+2**rounds > firstTagged() {
		log.Fatal("use 10 to 250 nodes, and at least 2 untagged nodes for each round in addition to the seed")
	}
	r := rig.New(*program)
	defer r.Close()
	parley := startParley(r)
	defer parley.close()
	serf := startSerf(r)
	defer serf.close()
	time.Sleep(*settle)

	// The queries to a tenth come first, because the connections of a query to all nodes cause traffic everywhere.
	rows := measureAudience(parley, serf, true)
	rows = append(rows, measureAudience(parley, serf, false)...)
	printTable(rows)
}

// measureAudience returns the cold and the warm row of one audience. Each round has an asker that has never asked.
func measureAudience(parley, serf cluster, toTenth bool) []*row {
	rows := []*row{{toTenth: toTenth}, {toTenth: toTenth, isWarm: true}}
	firstAsker := 1
	if !toTenth {
		firstAsker += *rounds
	}
	parleyMeter, serfMeter := newMeter(parley), newMeter(serf)
	for round := range *rounds {
		log.Printf("round %d of %d", firstAsker+round, 2**rounds)
		parleyMeter.measureIdle()
		serfMeter.measureIdle()
		for _, row := range rows {
			parleyMeter.measure(row, &row.parley, firstAsker+round)
			serfMeter.measure(row, &row.serf, firstAsker+round)
		}
	}
	log.Printf("idle bytes per node and second, which are subtracted: Parley %s, Serf %s", parleyMeter.describeIdle(), serfMeter.describeIdle())
	return rows
}

// firstTagged returns the index of the first node with the tag role=web. All later nodes have it too.
func firstTagged() int { return *nodes - *nodes/10 }

func nodeName(i int) string { return fmt.Sprintf("node%03d", i) }

func printTable(rows []*row) {
	figures.PrintHead(2, "query to", "connections", "last reply, ms", "Serf", "ratio", "total bytes", "Serf", "bytes at each other node", "Serf", "missing replies", "Serf")
	for _, row := range rows {
		audience, connections := *nodes, "cold"
		if row.toTenth {
			audience /= 10
		}
		if row.isWarm {
			connections = "warm"
		}
		p, s := row.parley, row.serf
		figures.PrintRow(fmt.Sprint(audience, " nodes"), connections,
			p.millis.Figure(), s.millis.Figure(), ratio(p.millis.Over(s.millis)),
			p.bytes.Figure(), s.bytes.Figure(), signed(p.bystanderBytes), signed(s.bystanderBytes),
			fmt.Sprint(p.missing), fmt.Sprint(s.missing))
	}
}

// ratio is like Series.RatioAndRange, with a third decimal for ratios near zero.
func ratio(s figures.Series) string {
	return fmt.Sprintf("%.3f (%.3f to %.3f)", s.Median(), slices.Min(s), slices.Max(s))
}

// signed prints a median that noise can make negative.
func signed(s figures.Series) string {
	if len(s) == 0 {
		return ""
	}
	return fmt.Sprint(int(math.Round(s.Median())))
}
