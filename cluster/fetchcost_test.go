package cluster

import (
	"fmt"
	"log/slog"
	"testing"
	"time"
)

// fetchCost is the traffic of a whole cluster: its service queries, the bytes of their answers, and all bytes.
type fetchCost struct{ queries, answered, bytes int }

// measureFetching starts size nodes that offer some services each. It returns the cost of the start, of one changed
// service, and of as much idle time.
func measureFetching(t *testing.T, size, services int) (started, changed, idle fetchCost) {
	var nodes []*Node
	var before fetchCost
	after := func(d time.Duration) fetchCost {
		time.Sleep(d)
		now, was := fetchCost{bytes: network(t).Counts().Bytes}, before
		for _, n := range nodes {
			s := n.Stats().Services
			now.queries, now.answered = now.queries+int(s.Asked), now.answered+int(s.ServedBytes)
		}
		before = now
		return fetchCost{now.queries - was.queries, now.answered - was.answered, now.bytes - was.bytes}
	}
	for i := range size {
		n := start(t, fmt.Sprint("node", i), onLAN, func(c *Config) { c.Logger = slog.New(slog.DiscardHandler) })
		advertiseMany(t, n, services)
		if nodes = append(nodes, n); i > 0 {
			join(t, n, nodes[0])
		}
	}
	converge(t, nodes...)
	started = after(time.Minute)
	advertise(t, nodes[1], fmt.Sprintf("name-%04d/pub", services-1), ":1")
	agree(t, nodes[1], nodes...)
	return started, after(5 * time.Second), after(5 * time.Second)
}

// Every member fetches the services that do not fit the metadata, because a lookup reads memory. This test bounds
// that cost; -v prints it.
func TestCostOfFetching(t *testing.T) {
	const size, fitting = 40, 5
	for _, services := range []int{fitting, fitting + 20} {
		t.Run(fmt.Sprint(services, " services"), func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				started, changed, idle := measureFetching(t, size, services)
				t.Logf("start %+v, one change %+v, idle %+v", started, changed, idle)
				most := 2 * (size - 1) // a query that precedes the gossip about its sender is repeated
				if services == fitting {
					most = 0
				}
				if started.queries > size*most || changed.queries > most || changed.answered > 64*most || idle.queries > 0 {
					t.Errorf("over %d queries for each set", most)
				}
			})
		})
	}
}
