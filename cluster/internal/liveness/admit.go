package liveness

import (
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// ErrLeafRecord rejects gossip about an instance that the homes watch.
var ErrLeafRecord = errors.New("a leaf's record is not valid in memberlist gossip")

// AdmitLocked decides whether memberlist may accept a gossiped record, and returns the reason if not. If the record is a
// goodbye, it also applies it to the table, because memberlist ignores the goodbye of an instance that it considers
// dead.
func (s *Source) AdmitLocked(r *roster.Record) error {
	known := s.Table.Get(r.Key)
	rejected := &s.Roster.Rejected
	if s.Roster.ReliesOnHomesLocked(r) || known != nil && known.Leaf && known.Stamp >= r.Stamp {
		// Leaves take no part in gossip. Either the peer or this node is a leaf, or the record is delayed gossip from
		// before the peer became a leaf.
		return ErrLeafRecord
	}
	if known != nil && r.Leaving {
		s.Roster.ApplyLocked(r)
	}
	stale := known == nil && s.Roster.IsStaleLocked(r)
	switch {
	case s.Table.HasLeft(r.Key) && (!r.Leaving || stale): // let the goodbye itself through, so that memberlist gossips it
		return counted(&rejected.Departed, roster.ErrDeparted)
	case r.Contradicts(known):
		return counted(&rejected.Contradictory, errors.New("the instance previously signed a different address or role"))
	case stale:
		return counted(&rejected.Stale, roster.ErrStale)
	case !s.Table.MayHold(r.Key):
		return counted(&rejected.Full, roster.ErrFull)
	case known == nil && !s.Table.MemberlistHolds(r.Key) && !s.Limiter.Allow(fmt.Sprint("instance ", r.Observer, " ", r.Name), roster.InstanceRate):
		return counted(&rejected.Full, roster.ErrInstances)
	}
	return nil
}

// MergeRecord applies a signed record from an ack, a state exchange or a user message. Such records bypass memberlist,
// so they arrive even if a forged incarnation number makes memberlist ignore the peer's alive messages. MergeRecord
// returns the parsed record, or nil if it is invalid or this node's own.
func (s *Source) MergeRecord(raw []byte) *roster.Record {
	r, err := s.Parse(raw)
	if err != nil || r.Key == s.Key {
		return nil
	}
	s.Roster.Lock()
	defer s.Roster.Unlock()
	ownName := s.Roster.NoteRivalLocked(r)
	known := s.Table.Get(r.Key)
	switch {
	case known.Alive(), known != nil && r.Leaving:
		// An update or a goodbye needs no liveness check.
		s.Roster.ApplyLocked(r)
	case r.Leaving:
		// Record the unknown instance's goodbye, so that delayed gossip does not list it.
		s.Roster.NoteGoodbyeLocked(r.Key)
	case s.Table.HasLeft(r.Key), ownName:
		// Ignore the record of an instance that has left. Package cluster resolves conflicts with rivals.
	case s.isTooOldLocked(r.Key):
		// The record does not show the version, but an earlier message did.
	case s.Roster.IsStaleLocked(r):
		s.Roster.Rejected.Stale.Add(1)
	case s.Table.HasCapacityFor(r) && s.hasCapacityLocked():
		s.CheckLocked(r) // check liveness first, because the record could be a replay
	}
	return r
}

func counted(counter *atomic.Uint64, err error) error {
	counter.Add(1)
	return err
}

// maxTooOld is how many refused instances a node remembers, at least.
const maxTooOld = 1024

// RefuseTooOld logs once that an instance runs a version that is too old. It unlists the instance if its signed record
// has already arrived.
func (s *Source) RefuseTooOld(err *wire.TooOldError) {
	key := roster.Key(err.Name, err.ID)
	s.Roster.Lock()
	defer s.Roster.Unlock()
	if _, isRepeated := s.tooOld.Get(key, maxTooOld); !isRepeated {
		s.tooOld.Put(key, struct{}{}, maxTooOld)
		s.Quiet.Line("too old "+err.Name, slog.LevelWarn, "refused a node that is too old", "peer", err.Name, "err", err)
	}
	if !s.isTooOldLocked(key) {
		return
	}
	s.stopLocked(&roster.Record{Name: err.Name, Key: key})
	if r := s.Table.Get(key); r.Alive() && !s.Roster.ReliesOnHomesLocked(r) {
		s.Roster.HideLocked(r.With(roster.Failed))
	}
}

// isTooOldLocked reports whether an instance was refused, and has never shown a supported version. Versions are not
// signed, so without the second condition anyone with the gossip key could evict a member.
func (s *Source) isTooOldLocked(key string) bool {
	_, wasRefused := s.tooOld.Peek(key)
	r := s.Table.Get(key)
	return wasRefused && key != s.Key && (r == nil || !r.Gossiped)
}
