package share

import (
	"cmp"
	"slices"
	"time"
)

// A non-sharer is a member that may write a state, but is not known to share it. It may be a replacement node whose
// gossip has not arrived yet. A search for a recipient therefore asks the non-sharers once it has no viable candidate.
const (
	maxNonSharers = 64 // farewells sent to non-sharers per round

	// A search keeps asking non-sharers for nonSharerTime, since one may be about to share the state. If any has not
	// responded, the search continues for up to silentNonSharerTime. Such a node may be frozen or run an earlier
	// release and never respond, so that limit fits within a typical shutdown timeout.
	nonSharerTime       = time.Second
	silentNonSharerTime = 3 * time.Second
)

// nonSharerError reports that a search timed out while it was waiting only for a non-sharer.
type nonSharerError struct{ error }

func (e nonSharerError) Unwrap() error { return e.error }

func (s *search) nonSharers() []Peer {
	sharer := s.state.sharer
	nonSharers := slices.DeleteFunc(sharer.members(), func(member Peer) bool {
		if s.byInstance[member.Instance] != nil {
			return true
		}
		peer, ok := sharer.cluster.Find(s.state.name, member.address())
		return !ok || !peer.Writes
	})
	slices.SortFunc(nonSharers, func(a, b Peer) int { return cmp.Compare(b.Epoch, a.Epoch) })
	return nonSharers
}

func (s *search) askNonSharers() {
	nonSharers := s.nonSharers()
	for range min(len(nonSharers), maxNonSharers) {
		s.state.sharer.sendFarewell(nonSharers[s.nonSharersAsked%len(nonSharers)], s.farewell)
		s.nonSharersAsked++
	}
}

func (s *search) silentNonSharer() (Peer, bool) {
	if time.Since(s.lastViable) >= silentNonSharerTime {
		return Peer{}, false
	}
	for _, peer := range s.nonSharers() {
		if !s.nonSharersHeard[peer.Instance] {
			return peer, true
		}
	}
	return Peer{}, false
}

func (s *search) awaitsNonSharers() bool {
	if time.Since(s.lastViable) < nonSharerTime {
		return len(s.nonSharers()) > 0
	}
	_, ok := s.silentNonSharer()
	return ok
}
