package pubsub_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
)

func namesOf(nodes []rosterNode) (names []string) {
	for _, n := range nodes {
		names = append(names, n.list.name)
	}
	return names
}

// A message must reach the subscriber although the rendezvous nodes chosen by hash have just joined and the oldest ones
// have just failed. The node that acts first (publisher or subscriber) knows of neither change. The second node has
// just joined too, so all members appear equally new to it.
func TestNewRendezvousNodesMakeNoQuorum(t *testing.T) {
	for _, seesFailures := range []bool{true, false} {
		for _, publisherFirst := range []bool{true, false} {
			t.Run(fmt.Sprint("sees failures ", seesFailures, ", publisher first ", publisherFirst), func(t *testing.T) {
				simulate(t, func(w *world) {
					rendezvous, others, _ := w.withoutGossip(24)
					all := slices.Concat(rendezvous, others)
					oldest, joined := namesOf(rendezvous[:3]), namesOf(rendezvous[3:])
					earlier, later := others[10], others[11]
					earlier.list.set(joined, cluster.Left, time.Time{})
					gone := earlier.RendezvousNodes()
					if publisherFirst {
						w.reaches(earlier.Topics, 0)
					} else {
						w.known(earlier.Topics)
					}
					later.list.set(namesOf(all), cluster.Alive, time.Now())
					for _, n := range all {
						if n != earlier {
							n.list.set(joined, cluster.Alive, time.Now())
							n.list.set(gone, cluster.Failed, time.Now())
						}
					}
					if !seesFailures {
						later.list.set(oldest, cluster.Left, time.Time{})
					}
					if publisherFirst {
						w.known(later.Topics)
						w.reaches(earlier.Topics, 1)
					} else {
						w.reaches(later.Topics, 1)
					}
				})
			})
		}
	}
}

// A cluster grows from one member, a publisher that is stalled and does not know of the others yet. Known on a new node
// must wait for that member.
func TestNewSubscriberWaitsForSlowRendezvousNodes(t *testing.T) {
	simulate(t, func(w *world) {
		rendezvous, others, _ := w.withoutGossip(8)
		first, joined := rendezvous[0], slices.Concat(rendezvous[1:], others)
		first.list.set(namesOf(joined), cluster.Left, time.Time{})
		w.reaches(first.Topics, 0)
		for _, n := range joined {
			n.list.set(append(namesOf(joined), first.list.name), cluster.Alive, time.Now())
		}
		go first.process.Stall(2 * time.Second)
		settle()
		w.known(others[0].Topics)
		w.reaches(first.Topics, 1)
	})
}

func TestKnownHoldsWhenRendezvousNodeReplyIsTruncated(t *testing.T) {
	for _, publishersFirst := range []bool{true, false} {
		t.Run(fmt.Sprint("publishers first ", publishersFirst), func(t *testing.T) {
			simulate(t, func(w *world) {
				// The small MaxMessage truncates the rendezvous nodes' replies. Crowd's fake instances never join, so
				// waiting for them must be allowed to time out.
				w.maxMessage, w.interestWait = 1, time.Minute
				rendezvous, others, _ := w.withoutGossip(20)
				earlier, later := others[:4], others[4]
				for _, n := range earlier {
					if publishersFirst {
						w.reaches(n.Topics, 0)
					} else {
						w.known(n.Topics)
					}
				}
				settle()
				for _, n := range rendezvous {
					n.Crowd(later.list.name)
				}
				if !publishersFirst {
					w.reaches(later.Topics, len(earlier))
					return
				}
				w.known(later.Topics)
				for _, n := range earlier {
					w.reaches(n.Topics, 1)
				}
			})
		})
	}
}
