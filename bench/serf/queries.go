package main

import (
	"fmt"
	"log"
	"math"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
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

func compareQueries() {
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

// signed prints a median that noise can make negative.
func signed(s figures.Series) string {
	if len(s) == 0 {
		return ""
	}
	return fmt.Sprint(int(math.Round(s.Median())))
}
