package main

import (
	"fmt"
	"math"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"
)

// test is one way to measure.
type test struct {
	name        string
	title       string // of its table; empty for a test that appears only in the table of calls
	kind        kind
	outstanding int
	place       place
}

var tests = []test{
	{"rtt-pinned", "Round trip, one request outstanding, all processes on one CPU", requests, 1, together},
	{"rtt-apart", "Round trip, one request outstanding, sender and receiver on a CPU each", requests, 1, apart},
	{"rtt", "Round trip, one request outstanding, CPUs free", requests, 1, free},
	{"many", fmt.Sprintf("Requests, %d outstanding", callers), requests, callers, free},
	{name: "burst", kind: burst, outstanding: callers},
	{name: "behind", kind: behind, outstanding: 2},
	{name: "production", kind: production, outstanding: callers},
	{name: "production-wait", kind: productionWait, outstanding: callers},
	{name: "production-rtt", kind: productionWait, outstanding: 1},
	{name: "nested", kind: nested, outstanding: callers},
	{name: "nested-json", kind: nestedJSON, outstanding: callers},
	{name: "structs", kind: structs, outstanding: largeCallers},
	{name: "floats", kind: floats, outstanding: largeCallers},
	{name: "bytes", kind: blob, outstanding: largeCallers},
	{"oneway", "One-way messages", oneWay, 1, free},
	{"first", "First message to a peer: connect and one round trip", requests, 1, free},
	{"fanout", "Publish to many, not ahead of the slowest, so that nothing is lost", fanoutPaced, 1, free},
	{"fanout-free", "Publish to many as fast as it goes, with the queues that each has by default", fanoutFree, 1, free},
	{"fanout-lone", "A lone message to the last of 8 subscribers", fanoutLone, 1, free},
	{"providers", fmt.Sprintf("Requests to those who offer a name, %d outstanding", callers), named, callers, free},
	{"moves-idle", "Following 4 providers, no requests", named, 0, free},
	{"moves-one", "Following 4 providers, one request outstanding", named, 1, free},
	{"moves-many", fmt.Sprintf("Following 4 providers, %d requests outstanding", callers), named, callers, free},
	{"streamed", "Messages in order, until the last is acknowledged", streamed, 1, free},
	{"cluster", "unicast between two nodes of a larger cluster", requests, 1, free},
}

// place is where processes run. With the CPUs free, a lone round trip takes as long
// as on one CPU or as between two, as the system happens to place the two processes.
type place int

const (
	free     place = iota
	together       // on one CPU
	apart          // the sender on one, all others on another
)

// only are the peers of tests that are not for all.
var only = map[string][]string{
	"fanout":      {"raw", "zmq", "nats", "mangos", "mangos-sp", "sp"},
	"fanout-free": {"zmq", "mangos", "mangos-sp", "sp"},
	"fanout-lone": {"raw", "zmq", "nats", "mangos", "mangos-sp", "sp"},
	"providers":   {"nats", "mangos", "sp-name", "sp-least", "sp-near"},
	"moves-idle":  {"sp-name", "sp-moves"},
	"moves-one":   {"sp-name", "sp-moves"},
	"moves-many":  {"sp-name", "sp-moves"},
	"streamed":    {"jetstream", "unicast"},
}

// widths are to how many subscribers or providers a test goes,
// and widest is the size of its largest messages.
var (
	widths = map[string][]int{"fanout": {1, 8, 64}, "fanout-free": {8}, "fanout-lone": {8},
		"providers": {1, 4}, "moves-idle": {4}, "moves-one": {4}, "moves-many": {4}, "streamed": {2}}
	widest = map[string]int{"fanout": 1 << 10, "fanout-free": 1 << 10, "streamed": 64 << 10}
)

// clusterTests are what is measured in a cluster of each size.
var clusterTests = []string{"rtt", "many", "oneway"}

var clusterSizes = []int{2, 3, 10, 50}

// firstCluster is the cluster in which unicast meets its peers one by one, and
// firstTimes how often the others connect.
const (
	firstCluster = 50
	firstTimes   = 100
)

// movesTimes is how much longer a measurement of a name that changes takes than others.
const movesTimes = 4

// before is what follows the name of a peer that another build of this program carries out.
const before = "-before"

// key names a measurement that is made once in each round.
type key struct {
	test  string
	size  int
	peer  string
	nodes int // 2, but for clusters and for those that have widths
}

// sample is what one round gave; NaN is what it does not have.
type sample struct {
	rate      float64 // messages or round trips per second
	p50, p99  float64 // µs
	cpu       float64 // seconds per million messages, all processes
	allocs    float64 // per million messages, all processes
	peak      float64 // MiB, all processes
	share     float64 // CPU time of the sender, ms a second
	lost      float64 // percent
	dialed    float64 // connections a second to those who offer a name
	disturbed bool
	err       error
}

func failed(err error) sample {
	nan := math.NaN()
	return sample{nan, nan, nan, nan, nan, nan, nan, nan, nan, false, err}
}

// bench is one run of this program.
type bench struct {
	peers    []string
	tests    []string
	sizes    []int
	rounds   int
	duration time.Duration
	before   string // a build of this program that another version of Parley is in

	ratiosOnly bool
	callsOnly  bool
	profileDir string

	dir      string              // for what is built
	commands map[string][]string // to start a process of each peer
	missing  map[string]error    // peers that could not be built
	versions map[string]string
	samples  map[key][]sample
	began    time.Time
	loadavg  string // then
}

// plan lists what a round measures, peers side by side.
func (b *bench) plan() (keys []key) {
	for _, t := range tests {
		if !slices.Contains(b.tests, t.name) || t.place == apart && runtime.NumCPU() < 2 {
			continue
		}
		switch t.name {
		case "cluster":
			for _, name := range clusterTests {
				for _, nodes := range clusterSizes {
					if slices.Contains(b.peers, "unicast") {
						keys = append(keys, key{"cluster-" + name, 64, "unicast", nodes})
					}
				}
			}
		case "first":
			for _, p := range b.peers {
				nodes := 2
				if strings.HasPrefix(p, "unicast") {
					nodes = firstCluster
				}
				if worth(p, t, 64) {
					keys = append(keys, key{t.name, 64, p, nodes})
				}
			}
		default:
			if _, ok := widths[t.name]; ok {
				keys = append(keys, b.wide(t)...)
				continue
			}
			for _, size := range b.sizes {
				for _, p := range b.peers {
					if worth(p, t, size) {
						keys = append(keys, key{t.name, size, p, 2})
					}
				}
			}
		}
	}
	return slices.DeleteFunc(keys, func(k key) bool {
		return b.missing[k.peer] != nil || b.ratiosOnly && !isCompared(k) || b.callsOnly && !isInCalls(k)
	})
}

// wide are the measurements of a test that has widths.
func (b *bench) wide(t test) (keys []key) {
	for _, size := range b.sizes {
		if size > max(widest[t.name], 64) {
			continue
		}
		for _, n := range widths[t.name] {
			for _, p := range b.peers {
				if !slices.Contains(only[t.name], strings.TrimSuffix(p, before)) || n == 1 && (p == "sp-least" || p == "sp-near") {
					continue // with one provider there is nothing to choose
				}
				keys = append(keys, key{t.name, size, p, n})
			}
		}
	}
	return keys
}

// worth tells whether a test says of a peer what no other says.
func worth(peer string, t test, size int) bool {
	if t.kind.hasOrders() && peer == "nats-tls" { // NATS leaves encoding to the application
		return false
	}
	if t.kind.isCall() {
		return isInCalls(key{t.name, size, peer, 2})
	}
	many := t.name == "many"
	switch strings.TrimSuffix(peer, before) {
	case "raw-1": // as raw, and it cannot read while it writes much
		return many && size <= rawLarge
	case "raw-own", "mangos-sp", "unicast-own": // as raw, as mangos, as unicast
		return many || t.kind == oneWay
	case "sp-name", "sp-least", "sp-near", "sp-moves", "jetstream":
		return false
	case "unicast-20to1", "unicast-1to20":
		return (many || t.kind == oneWay) && size == 64
	case "ask", "ask-tls", "grpc-tls":
		return t.kind == requests && t.name != "first" && t.name != "cluster"
	case "sp-roles": // as sp
		return (many || t.kind == oneWay || t.name == "rtt-pinned") && size == 64
	case "sp-poll": // as sp
		return t.outstanding == 1 && t.kind == requests && t.name != "first" && size <= rawLarge
	case "memberlist": // each of its messages is a first one
		return t.name != "first"
	}
	return true
}

func (b *bench) run() {
	b.samples = make(map[key][]sample)
	keys := b.plan()
	for round := range b.rounds {
		fmt.Fprintf(os.Stderr, "round %d of %d, after %v\n", round+1, b.rounds, time.Since(b.began).Round(time.Second))
		for _, k := range b.shift(keys, round) {
			s := b.measure(k)
			if s.err != nil {
				fmt.Fprintf(os.Stderr, "%s, %s, %d B: %v\n", k.peer, k.test, k.size, s.err)
			}
			b.samples[k] = append(b.samples[k], s)
		}
	}
}

// shift lets another peer begin in each round, while the tests keep their order.
func (b *bench) shift(keys []key, round int) []key {
	shifted := make([]key, 0, len(keys))
	for len(keys) > 0 {
		n := 1
		for n < len(keys) && keys[n].test == keys[0].test && keys[n].size == keys[0].size && (widths[keys[0].test] == nil || keys[n].nodes == keys[0].nodes) {
			n++
		}
		first := round % n
		shifted = append(append(shifted, keys[first:n]...), keys[:first]...)
		keys = keys[n:]
	}
	return shifted
}

func (b *bench) measure(k key) sample {
	name := strings.TrimPrefix(k.test, "cluster-")
	i := slices.IndexFunc(tests, func(t test) bool { return t.name == name })
	t, nodes := tests[i], k.nodes
	if _, ok := ours(nil)[k.peer].(crowdPeer); ok {
		t.outstanding *= crowd
	}
	_, helped := ours(nil)[strings.TrimSuffix(k.peer, before)].(helper)
	helped = helped && (!strings.HasPrefix(k.peer, "unicast") || nodes > 2)
	g, err := startGroup(b.commands[k.peer], helped, task{
		peer: strings.TrimSuffix(k.peer, before), kind: t.kind, size: k.size, outstanding: t.outstanding, nodes: nodes,
		profileDir: b.profileDir, profileName: fmt.Sprintf("%s.%s.%d", k.peer, k.test, k.size),
	}, t.place)
	if err != nil {
		return failed(err)
	}
	defer g.stop()

	duration := b.duration
	if strings.HasPrefix(t.name, "moves-") {
		duration *= movesTimes
	}
	command := func(d time.Duration) string { return fmt.Sprintf("go %d", d.Milliseconds()) }
	if t.name == "first" {
		command = func(time.Duration) string { return fmt.Sprintf("first %d", firstTimes) }
	} else if _, err := g.run(command(b.duration), b.duration); err != nil { // until the heap has its size
		return failed(err)
	}
	loadBefore := readLoad()
	start, err := g.usage()
	if err != nil {
		return failed(err)
	}
	dialed := math.NaN()
	if strings.HasPrefix(k.peer, "sp-") && t.kind == named {
		if dialed, err = g.dialed(); err != nil {
			return failed(err)
		}
	}
	o, err := g.run(command(duration), duration)
	if err != nil {
		return failed(err)
	}
	after, err := g.usage()
	if err != nil {
		return failed(err)
	}
	others := readLoad().others(loadBefore, time.Duration(after.cpu-start.cpu))

	s := sample{
		rate:      o.count / o.ns * 1e9,
		p50:       o.p50 / 1e3,
		p99:       o.p99 / 1e3,
		cpu:       (after.cpu - start.cpu) / 1e9 / o.count * 1e6,
		allocs:    math.NaN(),
		share:     (after.sender - start.sender) / o.ns * 1e3,
		lost:      o.lost / (o.lost + o.count) * 100,
		dialed:    math.NaN(),
		disturbed: others > disturbance,
	}
	if after.mallocs >= 0 {
		s.allocs = (after.mallocs - start.mallocs) / o.count * 1e6
	}
	if !math.IsNaN(dialed) {
		now, err := g.dialed()
		if err != nil {
			return failed(err)
		}
		s.dialed = (now - dialed) / o.ns * 1e9
	}
	for _, p := range g.all {
		s.peak += p.peak()
	}
	return s
}
