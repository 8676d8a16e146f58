package cluster

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// fetchCost is the traffic of a whole cluster: its service queries, the bytes of their answers, and all bytes.
type fetchCost struct{ queries, answered, bytes int }

// measureFetching starts size nodes with the given number of services each. It returns the cost of startup, of one
// service change, and of an equally long idle period. Each node watches one service in the metadata, as a mailbox
// does, and one that only the next node offers.
func measureFetching(t *testing.T, size, services int, options ...option) (started, changed, idle fetchCost) {
	var nodes []*Node
	var followers []*providerLog
	serviceOf := func(node, i int) string { return fmt.Sprintf("n%04d-%03d/pub", node, i) }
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
		n := start(t, fmt.Sprint("node", i), append(options, onLAN, func(c *Config) { c.Logger = slog.New(slog.DiscardHandler) })...)
		advertise(t, n, "unicast-rep", ":4000")
		for s := range services {
			advertise(t, n, serviceOf(i, s), ":4001")
		}
		follow(t, n, "unicast-rep")
		followers = append(followers, follow(t, n, serviceOf((i+1)%size, services-1)))
		if nodes = append(nodes, n); i > 0 {
			join(t, n, nodes[0])
		}
	}
	converge(t, nodes...)
	started = after(time.Minute)
	for i, f := range followers {
		f.expect(t, 0, fmt.Sprintf("node%d:4001", (i+1)%size))
	}
	advertise(t, nodes[1], serviceOf(1, services-1), ":1")
	followers[0].expect(t, 2*time.Second, "node1:1")
	return started, after(5 * time.Second), after(5 * time.Second)
}

// By default, every member fetches the services that do not fit in the metadata. Without prefetching, only their
// watchers do, plus nodes that get a false positive from the filter. This test bounds both costs, and -v prints them.
// The long form has 200 nodes.
func TestCostOfFetching(t *testing.T) {
	testwait.Heavy(t)
	const fitting = 5
	size := testwait.Size(40, 200)
	for _, c := range []struct {
		name     string
		services int
		options  []option
		most     int // queries per service set; a query is repeated if it arrives before the gossip about its sender
	}{
		{"in the metadata", fitting, nil, 0},
		{"by all", fitting + 20, nil, 2 * (size - 1)},
		{"on demand", fitting + 20, []option{onDemand}, 2 * (2 + size/20)},
	} {
		t.Run(c.name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				started, changed, idle := measureFetching(t, size, c.services, c.options...)
				t.Logf("start %+v, one change %+v, idle %+v", started, changed, idle)
				if started.queries > size*c.most || changed.queries > c.most || changed.answered > 64*c.most || idle.queries > 0 {
					t.Errorf("the cost exceeds %d queries per service set", c.most)
				}
			})
		})
	}
}
