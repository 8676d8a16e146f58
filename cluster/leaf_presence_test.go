package cluster

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/pki"
)

// A partitioned leaf records a failure earlier than its homes do, so its copy of the record expires earlier.
func TestLeafFetchesARecordThatItHasForgotten(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		s.a.roster.Lock()
		s.a.roster.RemoveLocked(s.a.table.Get(s.server.key))
		s.a.roster.Unlock()
		s.deliverEntry("home1", s.a, wire.Entry{Key: s.server.key, Alive: true})
		waitStatus(t, s.a, "server", Alive)
	})
}

func TestEntryWithoutAgeDoesNotResetDepartureTime(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		crashed := s.b.roster.Self()
		s.b.Close()
		time.Sleep(10 * time.Minute)
		s.a.roster.Lock()
		s.a.roster.RemoveLocked(s.a.table.Get(crashed.Key))
		s.a.roster.Unlock()

		s.deliverEntry("home1", s.a, wire.Entry{Key: crashed.Key, Record: crashed.Raw})
		if m, _ := s.a.Member("b"); m.Status != Failed || !m.Since.IsZero() {
			t.Errorf("b is %s since %v, want failed since an unknown time", m.Status, m.Since)
		}
	})
}

// Homes report a leaf once per connection. A report that arrives while the leaf is revoked must not be lost for good.
func TestLeafReturnsWhenItsRevocationIsLifted(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		s.setFile(pki.FileRevoked, "node:a\n", s.server)
		s.server.roster.RLock()
		s.server.conns.HangUpLocked("")
		s.server.roster.RUnlock()
		time.Sleep(10 * time.Second)
		s.wantStatus(s.server, "a", Failed)

		s.setFile(pki.FileRevoked, "# nobody\n", s.server)
		time.Sleep(10 * time.Second)
		s.wantStatus(s.server, "a", Alive)
	})
}
