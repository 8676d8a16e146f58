// Package restarts enumerates ordinary stops and starts of a small cluster, and predicts whether its nodes can reunite.
// The simulated suite and the one with real agents share it.
package restarts

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// Setup is how the nodes of a cluster are configured to find each other.
type Setup string

const (
	Star        Setup = "star"        // --join the first node
	Chain       Setup = "chain"       // --join the previous node
	List        Setup = "list"        // the same --retry-join list on all nodes
	Discovery   Setup = "discovery"   // a --retry-join seed that follows the nodes' addresses
	Files       Setup = "files"       // manually issued certificates, and --retry-join the first node
	FilesLeaf   Setup = "filesleaf"   // the same, and the last node is a leaf
	Invited     Setup = "invited"     // parley init and invitations
	InvitedLeaf Setup = "invitedleaf" // the same, and the last node is a leaf
)

func (s Setup) IsInvited() bool { return s == Invited || s == InvitedLeaf }
func (s Setup) HasFiles() bool  { return s == Files || s == FilesLeaf }
func (s Setup) HasLeaf() bool   { return s == FilesLeaf || s == InvitedLeaf }

// JoinsOnce reports whether a node exits if no seed answers.
func (s Setup) JoinsOnce() bool { return s == Star || s == Chain }

type Stop string

const (
	Graceful  Stop = "graceful"
	Kill      Stop = "kill"
	PowerLoss Stop = "power" // the host does not even refuse connections
)

// Who selects the nodes that stop, and the order in which they stop and start.
type Who string

// Steps returns the groups of nodes that are down together, by index.
func (w Who) Steps(size int) (steps [][]int) {
	var all []int
	for i := range size {
		all = append(all, i)
	}
	if w == "allreversed" || w == "rollreversed" {
		slices.Reverse(all)
	}
	switch w {
	case "first":
		return [][]int{all[:1]}
	case "last":
		return [][]int{all[size-1:]}
	case "butfirst":
		return [][]int{all[1:]}
	case "butlast":
		return [][]int{all[:size-1]}
	case "roll", "rollreversed":
		return slices.Collect(slices.Chunk(all, 1))
	}
	return [][]int{all}
}

// Where is the address at which a node returns.
type Where string

const (
	Same    Where = "same"
	NewPort Where = "port"
	NewIP   Where = "ip"
	Swapped Where = "swapped" // the nodes get each other's IP addresses, as containers do
)

// An Event is a stop and restart of some nodes.
type Event struct {
	Stop  Stop
	Who   Who
	Pause time.Duration
	Where Where
	Wiped bool // the data directory is empty at the restart
}

// Limit returns the promised time from the restart until all nodes list each other.
func (e Event) Limit() time.Duration {
	if e.Pause < time.Minute {
		return 15 * time.Second
	}
	return time.Minute
}

func (e Event) String() string {
	return fmt.Sprintf("%s-%s-%v-%s-%s", e.Stop, e.Who, e.Pause, e.Where, choose(e.Wiped, "wiped", "kept"))
}

// Case is a cluster and two events in a row.
type Case struct {
	Setup   Setup
	DataDir bool
	Size    int
	Events  [2]Event
}

func (c Case) String() string {
	return fmt.Sprintf("%s-%s-%d_%v_%v", c.Setup, choose(c.DataDir, "data", "nodata"), c.Size, c.Events[0], c.Events[1])
}

func choose(condition bool, yes, no string) string {
	if condition {
		return yes
	}
	return no
}

// Cases returns every combination of a cluster and a first event, in random order and each with a random second event.
func Cases(rnd *rand.Rand, pauses ...time.Duration) (cases []Case) {
	for _, setup := range []Setup{Star, Chain, List, Discovery, Files, FilesLeaf, Invited, InvitedLeaf} {
		for _, dataDir := range []bool{false, true} {
			for size := 2; size <= 5; size++ {
				all := events(size, dataDir, pauses)
				for _, first := range all {
					cases = append(cases, Case{setup, dataDir, size, [2]Event{first, all[rnd.IntN(len(all))]}})
				}
			}
		}
	}
	rnd.Shuffle(len(cases), func(i, j int) { cases[i], cases[j] = cases[j], cases[i] })
	return cases
}

// events returns the events that are possible in a cluster.
func events(size int, dataDir bool, pauses []time.Duration) (all []Event) {
	for _, stop := range []Stop{Graceful, Kill, PowerLoss} {
		for _, who := range []Who{"first", "last", "butfirst", "butlast", "all", "allreversed", "roll", "rollreversed"} {
			for _, pause := range pauses {
				for _, where := range []Where{Same, NewPort, NewIP, Swapped} {
					if where == Swapped && len(who.Steps(size)[0]) < 2 {
						continue
					}
					all = append(all, Event{stop, who, pause, where, false})
					if dataDir {
						all = append(all, Event{stop, who, pause, where, true})
					}
				}
			}
		}
	}
	return all
}
