// Command idle measures what agents cost while nothing happens, beside NATS servers. It prints Markdown, and needs root.
//
// The agents have identities and data directories. The NATS servers have their defaults, without TLS or JetStream.
// No client is connected. Each row is a cluster of its own, and each process has a network namespace of its own.
// All rows run at once, and are counted over the same time.
//
//   - Wake-ups are the voluntary context switches of all threads.
//   - Bytes are those of the IP packets, with their headers, in and out together.
//
// The figures for a member are the mean of the three. A leaf has joined three members.
package main

import (
	"flag"
	"log"
	"os"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// row is a cluster. If it has a leaf, only that is measured.
type row struct {
	name, title string
	members     int
	leaf        leafKind
	profile     string
}

type leafKind int

const (
	noLeaf leafKind = iota
	plainLeaf
	savingLeaf // NATS has none
)

func (r row) String() string { return r.name }

var rows = []row{
	{"lone", "a lone node", 1, noLeaf, "lan"},
	{"member", "one of three members", 3, noLeaf, "lan"},
	{"leaf", "a leaf", 3, plainLeaf, "lan"},
	{"saving", "a leaf with `--save-power`", 3, savingLeaf, "lan"},
	{"saving-wan", "the same, profile `wan`", 3, savingLeaf, "wan"},
	{"saving-local", "the same, profile `local`", 3, savingLeaf, "local"},
}

func main() {
	log.SetFlags(0)
	settle := flag.Duration("settle", time.Minute, "from the last start until the counting begins")
	duration := flag.Duration("duration", 48*time.Second, "of the counting; best a multiple of the 24 s between the heartbeats of a leaf that saves power")
	rowNames := flag.String("rows", rig.Names(rows), "to measure")
	program := flag.String("parley", "", "the program to measure (default: build it)")
	flag.Parse()
	chosen := rig.Choose(rows, *rowNames)
	if os.Geteuid() != 0 {
		log.Fatal("network namespaces need root; run this with sudo")
	}

	r := rig.New(*program)
	defer r.Close()
	var trials []*trial
	for _, row := range chosen {
		trials = append(trials, startTrial(r, row))
	}
	log.Printf("all have started; waiting for %v, and counting for %v", *settle, *duration)
	time.Sleep(*settle)
	for _, t := range trials {
		t.agents.start()
		t.servers.start()
	}
	time.Sleep(*duration)
	for _, t := range trials {
		t.agents.stop()
		t.servers.stop()
	}
	for _, t := range trials {
		t.checkAllAlive()
	}
	report(trials)
}

func report(trials []*trial) {
	figures.PrintHead(1, "in a second", "wake-ups", "NATS", "bytes", "NATS", "CPU, µs", "NATS")
	for _, t := range trials {
		cells := []string{t.row.title}
		for c := range counterCount {
			cells = append(cells, t.agents.rate(c), t.servers.rate(c))
		}
		figures.PrintRow(cells...)
	}
}
