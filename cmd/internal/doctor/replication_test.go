package doctor

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

const (
	oldList  = "node1,node2,node3"
	newList  = "node1,node2,node4"
	longList = "node1,node2,node3,node4,node5"
)

// replicas returns a view in which node1, node2 and so on have the given states.
func replicas(leader string, tolerance int, states ...replication.State) *replication.Status {
	view := &replication.Status{Leader: leader, FailureTolerance: tolerance}
	for i, state := range states {
		server := replication.Server{Name: fmt.Sprint("node", i+1), State: state}
		if state == replication.Stopped {
			server.Problem, server.Remedy = "cannot write `log`", "replace the disk"
		}
		view.Servers = append(view.Servers, server)
	}
	return view
}

// replicated starts a secured node for each --outbox-at list. A node that is one of several servers in its own list
// reports view.
func replicated(view *replication.Status, lists ...string) func(*site) {
	return func(s *site) {
		s.up(len(lists), s.secured, func(i int, c *parley.Config) { c.Inbox.OutboxAt = lists[i-1] })
		for i, list := range lists {
			if node := s.nodes[i+1]; isList(list) && slices.Contains(replication.Servers(list), node.Name()) {
				friend.Of(node).SetReplication(func() *replication.Status { return view })
			}
		}
	}
}

func TestReplicationFindings(t *testing.T) {
	healthy := replicas("node2", 1, "current", "current", "current")
	for name, c := range map[string]struct {
		plant func(*site)
		want  string
	}{
		"healthy": {replicated(healthy, oldList, "node3, node2,node1", oldList, oldList), ""},
		"failover": {replicated(replicas("", 0, "current", "current", "missing"), oldList, oldList),
			`FAIL outbox_leader .* has no leader .* logs of node1 and node2`},
		"two survivors of five": {replicated(replicas("", 0, "current", "current", "missing", "missing", "missing"), longList, longList),
			`FAIL outbox_leader .* lost its majority .* stop node1 and node2 .* --yes only on the copy with the latest generation`},
		"not created": {replicated(replicas("", 0, "joining", "joining", "missing"), oldList, oldList),
			`FAIL outbox_leader .* waiting for its servers .* node3 is missing \(no known node`},
		"the same problem everywhere": {replicated(replicas("", 0, "stopped", "stopped", "stopped"), oldList, oldList, oldList),
			`FAIL outbox_server .* node1, node2 and node3 report: .* no leader`},
		"no server": {replicated(nil, "a,b,c"), `FAIL outbox_leader .* waiting for its servers \| a is missing`},
		"server without the flag": {replicated(replicas("", 0, "joining", "joining", "missing"), oldList, oldList, ""),
			`FAIL shared_outbox .* restart node3 with it`},
		"growing, host last": {replicated(replicas("", 0, "missing", "joining", "joining"), "node1", oldList, oldList),
			`WARN shared_outbox .* If node1,node2,node3 is the intended value, restart node1 with it`},
		"growing, host first": {replicated(replicas("", 0, "joining", "missing", "missing"), oldList, "node1", "node1"),
			`FAIL shared_outbox .* Until then, .* \| If node1,node2,node3 is the intended value, restart node2 and node3 with it. Restart`},
		"swapping": {replicated(replicas("node1", 1, "current", "current", "current", "joining"), newList, oldList, oldList, newList),
			`WARN shared_outbox .* If node1,node2,node4 is the intended value, restart node2 and node3 with it`},
		"stale worker": {replicated(healthy, oldList, oldList, oldList, "node1"),
			`WARN shared_outbox .* If node1,node2,node3 is the intended value, restart node4 with it. Restart`},
		"worker that lists no server": {replicated(healthy, oldList, oldList, oldList, "gone"),
			`FAIL shared_outbox .* from node2 cannot run on node4. \| If node1,node2,node3 is the intended value, restart node4 with it. Restart`},
		"another host": {replicated(healthy, oldList, oldList, oldList, "node4"), `FAIL shared_outbox .* separate shared outboxes at node2 and node4`},
		"crashed follower": {func(s *site) {
			replicated(replicas("node1", 0, "current", "current", "missing"), oldList, oldList, oldList)(s)
			s.kill(3)
			time.Sleep(time.Minute)
		}, `FAIL node_failed .*\nWARN outbox_redundancy .* no redundancy \| node3 is missing`},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *site) {
				c.plant(s)
				time.Sleep(2 * time.Second)
				v := s.examine(1, Query{})
				if c.want == "" {
					if rows(v) != "" || !strings.HasSuffix(v.Summary, "The outbox leader is node2.") {
						s.Errorf("%s\n%s", v.Summary, rows(v))
					}
				} else if !regexp.MustCompile("^" + c.want + ".*\n$").MatchString(rows(v)) {
					s.Errorf("got\n%swant only %s", rows(v), c.want)
				}
			})
		})
	}
}
