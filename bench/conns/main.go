// Command conns measures the connections of Node.Dial beside bare ones: with identities beside crypto/tls, and
// without them beside TCP. It prints Markdown.
//
// The dialer and the server are two processes on loopback. crypto/tls has the certificates, the checks and the
// record size of the nodes. Each round takes every measurement once, on new connections. Parley's connection and the
// bare one are measured one after the other, and the rounds alternate which is first. The table has the medians of the
// rounds, and the median and the quartiles of the ratios within a round.
//
//   - Throughput: one connection, from the first write until the server has confirmed the last byte.
//   - Round trip: the median of 500 echoes of 64 bytes, one at a time.
//   - Dial: the median of 10 times from the call until a first echo has returned. A bare dial returns
//     before the server has accepted, so the call alone would not compare.
package main

import (
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"runtime/pprof"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// dialer makes a connection to the server.
type dialer func() (net.Conn, error)

// pair is a connection of Parley and the bare one that it is compared with.
type pair struct {
	name         string
	parley, bare dialer
}

// row holds one figure of each round.
type row struct {
	pair
	measurement
	ofParley, ofBare, ratios []float64
}

func main() {
	rounds := flag.Int("rounds", 101, "how often each measurement is made")
	only := flag.String("only", "", `take only the measurements whose title contains this, such as "1 KiB"`)
	profile := flag.String("cpuprofile", "", "write a CPU profile of the dialer to this file")
	flag.Parse()
	if *rounds < 1 {
		log.Fatalf("-rounds is %d; give at least 1", *rounds)
	}
	if flag.Arg(0) == "server" {
		runServer(flag.Arg(1))
		return
	}

	dir := must(os.MkdirTemp("", "bench"))
	defer os.RemoveAll(dir)
	check(rig.IssueIdentities(dir, "server", "dialer"))
	server, stopServer := spawnServer(dir)
	defer stopServer()
	var rows []*row
	for _, p := range connectTo(server, dir) {
		for _, m := range measurements {
			if strings.Contains(m.title, *only) {
				rows = append(rows, &row{pair: p, measurement: m})
			}
		}
	}
	if *profile != "" {
		file := must(os.Create(*profile))
		defer file.Close()
		check(pprof.StartCPUProfile(file))
		defer pprof.StopCPUProfile()
	}

	loadBefore := loadAverage()
	for round := range *rounds {
		for _, r := range rows {
			r.measureRound(round%2 == 0)
		}
	}
	printTable(rows)
	fmt.Printf("\n%d rounds. The load average was %s before and %s after.\n", *rounds, loadBefore, loadAverage())
}

func (r *row) measureRound(parleyFirst bool) {
	var ours, bare float64
	if parleyFirst {
		ours = r.take(r.parley)
		bare = r.take(r.bare)
	} else {
		bare = r.take(r.bare)
		ours = r.take(r.parley)
	}
	r.ofParley = append(r.ofParley, ours)
	r.ofBare = append(r.ofBare, bare)
	r.ratios = append(r.ratios, ours/bare)
}

func printTable(rows []*row) {
	fmt.Println("| connection | measurement | Parley | bare | ratio | quartiles |")
	fmt.Println("| --- | --- | ---: | ---: | ---: | ---: |")
	for _, r := range rows {
		fmt.Printf("| %s | %s | %.1f | %.1f | %.2f | %.2f to %.2f |\n", r.name, r.title,
			rank(r.ofParley, 50), rank(r.ofBare, 50), rank(r.ratios, 50), rank(r.ratios, 25), rank(r.ratios, 75))
	}
}

// rank returns a percentile of xs.
func rank(xs []float64, percent int) float64 {
	return slices.Sorted(slices.Values(xs))[len(xs)*percent/100]
}

// loadAverage returns that of the last minute.
func loadAverage() string {
	text, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return "unknown"
	}
	minute, _, _ := strings.Cut(string(text), " ")
	return minute
}

func check(err error) {
	if err != nil {
		log.Panic(err) // so that the server and the identities are removed
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}
