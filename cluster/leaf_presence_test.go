package cluster

import (
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A leaf that was cut off lists a failure earlier than its homes, and so lets the record expire earlier.
func TestLeafFetchesARecordThatItHasForgotten(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		s.a.mu.Lock()
		s.a.table.Remove(s.server.key)
		s.a.mu.Unlock()
		s.tellAs("home1", s.a, wire.Entry{Key: s.server.key, Alive: true})
		waitStatus(t, s.a, "server", Alive)
	})
}
