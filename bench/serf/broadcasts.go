package main

import (
	"log"
	"strings"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// broadcastTopic is the Parley topic and the name of the Serf event.
const broadcastTopic = "event"

// broadcaster is a running cluster with a client at each agent.
type broadcaster interface {
	// broadcast makes one call at the sender's agent, and waits for its result. It is safe for concurrent use.
	broadcast(sender int, body []byte) error

	network() []rig.Host
	close()
}

// receiveFunc is called concurrently for each message that the client of a node receives.
type receiveFunc func(node int, body []byte)

// system is one kind of broadcast.
type system struct {
	name  string
	start func(*rig.Rig, receiveFunc) broadcaster
}

func (s system) String() string { return s.name }

const serfName = "serf"

var allSystems = []system{
	{"best-effort", func(r *rig.Rig, f receiveFunc) broadcaster { return startParleyBroadcaster(r, f, false) }},
	{"reliable", func(r *rig.Rig, f receiveFunc) broadcaster { return startParleyBroadcaster(r, f, true) }},
	{serfName, startSerfBroadcaster},
}

func compareBroadcasts() {
	if *nodes < 3 || *nodes > 250 || *rounds < 1 || *rate < 1 || *duration <= 0 || *window <= 0 || *drain <= 0 {
		log.Fatal("use 3 to 250 nodes, and positive values for -rounds, -rate, -duration, -window and -drain")
	}
	workloads, systems := rig.Choose(allWorkloads, *rowNames), rig.Choose(allSystems, *systemNames)
	r := rig.New(*program)
	defer r.Close()
	table := make(broadcastTable)
	for round := range *rounds {
		for _, s := range rig.InTurn(systems, round) {
			log.Printf("round %d of %d: %s", round+1, *rounds, s)
			measureSystem(r, s, workloads, table)
		}
	}
	table.print(workloads, systems)
}

// measureSystem adds one round of each workload to the table. No other system's agents run during that time.
func measureSystem(r *rig.Rig, s system, workloads []workload, table broadcastTable) {
	for len(workloads) > 0 {
		bed := newTestbed(r, s)
		for reusable := true; reusable && len(workloads) > 0; workloads = workloads[1:] {
			w := workloads[0]
			o := bed.measure(w)
			table.add(w, s, o)
			log.Printf("  %s: %s", w, strings.Join(outcomes{o}.cells(), " | "))
			// Serf includes its recent events in every state exchange, so its traffic never returns to the idle level.
			reusable = !o.truncated && s.name != serfName
		}
		bed.close()
	}
}
