package cluster

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A partitioned leaf records a failure earlier than its homes do, so its copy of the record expires earlier.
func TestLeafFetchesARecordThatItHasForgotten(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		s.a.mu.Lock()
		s.a.table.Remove(s.server.key)
		s.a.mu.Unlock()
		s.deliverEntry("home1", s.a, wire.Entry{Key: s.server.key, Alive: true})
		waitStatus(t, s.a, "server", Alive)
	})
}

func TestEntryWithoutAgeDoesNotResetDepartureTime(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		crashed := s.b.record(s.b.key)
		s.b.Close()
		time.Sleep(10 * time.Minute)
		s.a.mu.Lock()
		s.a.table.Remove(crashed.Key)
		s.a.mu.Unlock()

		s.deliverEntry("home1", s.a, wire.Entry{Key: crashed.Key, Record: crashed.Raw})
		if m, _ := s.a.Member("b"); m.Status != Failed || !m.Since.IsZero() {
			t.Errorf("b is %s since %v, want failed since an unknown time", m.Status, m.Since)
		}
	})
}

// When an outage is over, several pending dials of one member connect together. If more than one sent its hello, the leaf
// and the home could each close the connection that the other keeps.
func TestConcurrentDialsOfAHomeSendOneHello(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		h, dials := s.a.homes, &dialState{member: s.a.current("server")}
		first, second := &homeAttempt{state: dials}, &homeAttempt{state: dials}
		if !h.beginHandshake(first) || h.beginHandshake(second) {
			t.Fatal("the first connection, and no other, should send a hello")
		}
		h.endAttempt(second, context.Canceled)
		h.endAttempt(first, io.EOF)
		if !h.beginHandshake(&homeAttempt{state: dials}) {
			t.Error("a failed hello blocks the next one")
		}
	})
}
