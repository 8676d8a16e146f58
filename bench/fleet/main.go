// Command fleet measures what a fleet of leaves costs each leaf and its three servers, at several sizes and alongside NATS
// leaf nodes. It prints Markdown, and needs root. ../METHOD.md describes the method.
package main

import (
	"flag"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// minAgents is how many real agents the steps need: one acts, one restarts, one sleeps, one is revoked, and one looks on.
const minAgents = 5

// options are the flags that the trials use.
type options struct {
	steps   []step
	settle  time.Duration
	window  time.Duration
	timeout time.Duration
	rate    uint
	logs    string
}

func main() {
	log.SetFlags(0)
	if len(os.Args) > 1 && os.Args[1] == crowdCommand {
		runCrowd(os.Args[2:])
		return
	}
	var o options
	agents := flag.String("agents", "20,60,200", "sizes of the fleets of real agents; may be empty")
	crowds := flag.String("crowds", "1000,10000", "numbers of lightweight leaves, each with five real agents; may be empty")
	nats := flag.String("nats", "20,60,200", "sizes of the fleets of NATS leaf nodes; may be empty")
	stepNames := flag.String("steps", rig.Names(steps), "to run after the enrollment; without idle, no idle cost is subtracted")
	flag.DurationVar(&o.settle, "settle", 80*time.Second, "longest wait for unused connections to close before the idle step")
	flag.DurationVar(&o.window, "window", 24*time.Second, "of the idle step; best a multiple of the 24 s between the heartbeats of a leaf that saves power")
	flag.DurationVar(&o.timeout, "timeout", 40*time.Second, "of each command that covers the whole fleet")
	flag.UintVar(&o.rate, "rate", 200, "how many lightweight leaves per second begin to publish to the collector")
	flag.StringVar(&o.logs, "logs", "", "directory in which to keep the logs of the servers, the first leaves and the commands")
	program := flag.String("parley", "", "the program to measure (default: build it); the lightweight leaves always come from this clone")
	flag.Parse()
	o.steps = rig.Choose(steps, *stepNames)
	var plans []plan
	for _, size := range parseSizes(*agents, minAgents) {
		plans = append(plans, plan{agents: size})
	}
	for _, size := range parseSizes(*crowds, 1) {
		plans = append(plans, plan{agents: minAgents, crowd: size})
	}
	for _, size := range parseSizes(*nats, minAgents) {
		plans = append(plans, plan{agents: size, isNATS: true})
	}
	if os.Geteuid() != 0 {
		log.Fatal("network namespaces need root; run this with sudo")
	}

	r := rig.New(*program)
	defer r.Close()
	results := new(results)
	defer results.print() // also after a failure, so that a long run is not lost
	for _, p := range plans {
		runTrial(r, p, o, results)
		r.StopAll()
	}
}

func parseSizes(list string, least int) (sizes []int) {
	for _, text := range strings.FieldsFunc(list, func(r rune) bool { return r == ',' }) {
		size, err := strconv.Atoi(text)
		if err != nil || size < least {
			log.Fatalf("the size %q is not a number of at least %d", text, least)
		}
		sizes = append(sizes, size)
	}
	return slices.Compact(sizes)
}
