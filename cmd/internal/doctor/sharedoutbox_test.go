package doctor

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley"
)

func outboxesAt(first, second string) func(*site) {
	return func(s *site) {
		s.up(2, on(1, func(c *parley.Config) { c.Inbox.OutboxAt = first }), on(2, func(c *parley.Config) { c.Inbox.OutboxAt = second }))
	}
}

func TestSharedOutboxIsHealthyUntilItsHostLeaves(t *testing.T) {
	simulate(t, func(s *site) {
		outboxesAt("node2", "node2")(s)
		if found := rows(s.examine(1, Query{Gather: true})); strings.Contains(found, "shared_outbox") {
			s.Errorf("with a running host:\n%s", found)
		}
		s.check(s.nodes[2].Shutdown(s.Context()))
		v := s.examine(1, Query{Gather: true})
		if !strings.Contains(rows(v), "The shared outbox at node2 is unavailable") || v.Backlog.Uncounted != "node2 (offline)" {
			s.Errorf("the jobs of %q are uncounted, and the findings are:\n%s", v.Backlog.Uncounted, rows(v))
		}
	})
}
