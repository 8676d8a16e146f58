package liveness

import (
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// ApplyGoodbye marks a peer as left after its unsigned goodbye, even if the peer was already marked as failed.
func (s *Source) ApplyGoodbye(key string) {
	s.Roster.Lock()
	defer s.Roster.Unlock()
	switch r := s.Table.Get(key); {
	case key == s.Key:
		// A peer cannot say goodbye for this node.
	case s.Roster.SelfLocked().Signed():
		s.Roster.Rejected.Unsigned.Add(1) // with certificates, a goodbye must be signed
	case r == nil:
		// The goodbye may have overtaken the alive message. Recording it causes that message to be rejected.
		s.Roster.NoteGoodbyeLocked(key)
	case r.Status != roster.Left:
		s.Roster.NoteGoodbyeLocked(key)
		s.Roster.StoreLocked(r.With(roster.Left))
	}
}

// noteGoodbyeLocked stops monitoring an instance that has left gracefully.
func (s *Source) noteGoodbyeLocked(r *roster.Record) {
	s.stopLocked(r)
	if winner := s.Table.Current(r.Name); !r.Observer && r.Name != s.Name && winner.Addr != r.Addr {
		s.Quiet.Line("conflict "+r.Name, slog.LevelWarn, "two nodes ran under the same name, and the older one has stopped; unless it was being replaced, give each node a unique name",
			"peer", r.Name, "addr", winner.Addr.String(), "stopped", r.Addr.String())
	}
	// Inject a leave message into the local memberlist, because the one that the peer gossips can be lost when many
	// nodes leave at once. memberlist would then keep probing the departed nodes, blame their silence on this node's
	// health, and probe up to eight times more slowly.
	if r.Observer {
		// An observer gossips no leave message, so do not wait for one to arrive.
		s.DeclareLeftAfter(r.Key, 0)
	} else {
		s.DeclareLeftAfter(r.Key, part.SpreadIntervals)
	}
}

// DeclareLeftAfter calls DeclareLeft after the given number of gossip intervals.
func (s *Source) DeclareLeftAfter(key string, intervals time.Duration) {
	s.Go(func() {
		if await.Sleep(s.Ctx, intervals*s.Clock.Gossip) {
			s.DeclareLeft(key)
		}
	})
}

// DeclareLeft injects a leave message for the instance into memberlist, which gossips it. The message's incarnation
// number is higher than any real one, but low enough for a running instance to refute.
func (s *Source) DeclareLeft(key string) {
	// Setting From equal to Node marks the instance as left rather than dead, so it receives no more gossip.
	s.Inject(wire.Message(wire.KindDead, "Incarnation", uint32(1<<30), "Node", key, "From", key))
}
