package share

import (
	"cmp"
	"slices"
	"time"
)

// A stranger is a member that may write a state, and is not known to share it. It may be a successor whose gossip has
// not arrived yet, so a search asks the strangers once it has no hopeful candidate.
const (
	maxStrangers = 64 // that get a farewell in one round

	// Strangers are asked for strangerTime, since one may be about to share the state. While one is silent, they are
	// asked for silentStrangerTime. It may be frozen or of an earlier release, so that fits into a usual grace.
	strangerTime       = time.Second
	silentStrangerTime = 3 * time.Second
)

// strangerError ends a search whose time ran out while it waited only for a stranger.
type strangerError struct{ error }

func (e strangerError) Unwrap() error { return e.error }

// strangers returns them, the youngest first.
func (s *search) strangers() []Peer {
	sharer := s.state.sharer
	strangers := slices.DeleteFunc(sharer.members(), func(member Peer) bool {
		if s.byInstance[member.Instance] != nil {
			return true
		}
		peer, ok := sharer.cluster.Find(s.state.name, member.address())
		return !ok || !peer.Writes
	})
	slices.SortFunc(strangers, func(a, b Peer) int { return cmp.Compare(b.Epoch, a.Epoch) })
	return strangers
}

func (s *search) askStrangers() {
	strangers := s.strangers()
	for range min(len(strangers), maxStrangers) {
		s.state.sharer.sendFarewell(strangers[s.strangersAsked%len(strangers)], s.farewell)
		s.strangersAsked++
	}
}

// silentStranger returns one that has not answered, and whose time for that is not over.
func (s *search) silentStranger() (Peer, bool) {
	if time.Since(s.lastHope) >= silentStrangerTime {
		return Peer{}, false
	}
	for _, peer := range s.strangers() {
		if !s.strangersHeard[peer.Instance] {
			return peer, true
		}
	}
	return Peer{}, false
}

func (s *search) awaitsStrangers() bool {
	if time.Since(s.lastHope) < strangerTime {
		return len(s.strangers()) > 0
	}
	_, ok := s.silentStranger()
	return ok
}
