// Broadcast measures broadcasts and queries to ten nodes, compared with NATS, in interleaved rounds.
//
//	go run -C bench ./broadcast
//
// The sender is one process, the receivers share another, and the NATS server is a third. All connections use mutual
// TLS on loopback. NATS answers the rows with replies by scatter-gather: it publishes one request, and collects a
// reply from every subscriber.
package main

import (
	"flag"
	"fmt"
	"os"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/profile"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

const (
	nodes    = 10
	callers  = 16
	bodySize = 64
)

// A row compares an operation of Parley with one of NATS.
type row struct {
	name, title string
	nats        string // the operation of NATS
	isOneWay    bool
}

func (r row) String() string { return r.name }

var allRows = []row{
	{"reliable", "reliable broadcast to 10 nodes, 16 callers", "gather", false},
	{"askall", "`AskAll` to 10 nodes, 16 callers", "gather", false},
	{"best-effort", "best-effort broadcast to 10 nodes", "publish", true},
}

var (
	rowNames   = flag.String("rows", rig.Names(allRows), "the rows to measure")
	rounds     = flag.Int("rounds", 5, "how often each row is measured")
	duration   = flag.Duration("duration", 500*time.Millisecond, "the duration of one measurement")
	profileDir = flag.String("cpuprofile", "", "write a CPU profile of each process to this `directory`")
)

func main() {
	flag.Parse()
	if flag.NArg() == 3 {
		serve(flag.Arg(0), flag.Arg(1), flag.Arg(2))
		return
	}
	r := rig.NewWithoutAgents()
	defer r.Close()
	rig.Check(rig.IssueIdentities(r.Path("identities"), append(receiverNames(), "sender", "server")...))
	start := func(role, addr string) (*rig.Client, string) {
		cmd := r.Command(rig.Must(os.Executable()), role, r.Path("identities"), addr)
		profile.Request(cmd, *profileDir, role)
		c := r.StartClient(cmd)
		return c, rig.Ask[string](c, "address")
	}

	var ours, theirs system
	var addr string
	ours.receivers, addr = start("parley-receivers", "")
	ours.sender, _ = start("parley-sender", addr)
	theirs.server, addr = start("nats-server", "")
	theirs.receivers, _ = start("nats-receivers", addr)
	theirs.sender, _ = start("nats-sender", addr)

	figures.PrintHead(1, "test", "Parley, per second", "NATS", "ratio", "Parley, CPU µs", "NATS", "NATS ÷ Parley")
	for _, row := range rig.Choose(allRows, *rowNames) {
		a, b := &measurement{system: ours, op: row.name}, &measurement{system: theirs, op: row.nats}
		for round := range *rounds {
			for _, m := range rig.InTurn([]*measurement{a, b}, round) {
				m.run(row.isOneWay, *duration/8) // warm up
				m.add(row.isOneWay)
			}
		}
		figures.PrintRow(row.title, a.rate.Figure(), b.rate.Figure(), a.rate.Over(b.rate).RatioAndRange(),
			a.cpu.Figure(), b.cpu.Figure(), b.cpu.Over(a.cpu).RatioAndRange())
	}
	for _, c := range append(ours.clients(), theirs.clients()...) {
		c.Do("finish")
	}
}

type system struct {
	sender, receivers *rig.Client
	server            *rig.Client // nil for Parley
}

func (s system) clients() []*rig.Client {
	if s.server == nil {
		return []*rig.Client{s.sender, s.receivers}
	}
	return []*rig.Client{s.sender, s.receivers, s.server}
}

func (s system) usedCPU() (sum time.Duration) {
	for _, c := range s.clients() {
		sum += c.CPU()
	}
	return sum
}

// A measurement has the rounds of one operation. The CPU time is that of all processes, per operation.
type measurement struct {
	system
	op        string
	rate, cpu figures.Series
}

func (m *measurement) add(isOneWay bool) {
	begun, before := time.Now(), m.usedCPU()
	count := float64(m.run(isOneWay, *duration))
	m.rate = append(m.rate, count/time.Since(begun).Seconds())
	m.cpu = append(m.cpu, float64((m.usedCPU()-before).Microseconds())/count)
}

// burst is the number of one-way messages after which the sender waits for the receivers, so that none is dropped.
const burst = 2000

// run repeats the operation for d, and returns how often all receivers have handled it.
func (m *measurement) run(isOneWay bool, d time.Duration) (count int) {
	if !isOneWay {
		return rig.Ask[int](m.sender, "call", m.op, d.String())
	}
	for begun := time.Now(); time.Since(begun) < d; count += burst {
		m.sender.Do("send", m.op)
		m.receivers.Do("await")
	}
	return count
}

func receiverNames() (names []string) {
	for i := range nodes {
		names = append(names, fmt.Sprint("receiver", i))
	}
	return names
}
