package charter

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"slices"
)

// ErrDelta means that a Delta does not lead from the receiver's charter to a signed edition. The receiver needs the
// whole edition instead.
var ErrDelta = errors.New("the change does not apply to this node's charter")

// Delta is an edition without the entries that the receiver already has. It needs no signature of its own: the
// receiver rebuilds the edition's exact bytes, and verifies the CA's signature on those. Release 0.4 ignores a Delta.
type Delta struct {
	To        Digest `json:"to"`        // the State.Digest of a state that has only this edition
	Entries   []byte `json:"entries"`   // a Charter in JSON, with the new values of the changed entries
	Signature []byte `json:"signature"` // of the edition
}

// DeltaFrom returns the delta for a state with the given digest. It returns nil if that state is not a recent
// predecessor of s, or if s is forked.
func (s *State) DeltaFrom(base Digest) *Delta {
	steps := s.history.since(base)
	if len(steps) == 0 || len(s.editions) != 1 {
		return nil
	}
	// After a change, all leaves ask for the same delta.
	const cached = 4
	if d, ok := s.deltas.Get(base, cached); ok {
		return d
	}
	entries, _ := json.Marshal(s.charter.entriesChangedIn(steps)) // the charter was read from JSON
	d := &Delta{To: s.Digest(), Entries: entries, Signature: s.editions[0].Signature}
	s.deltas.Put(base, d, cached)
	return d
}

func (c *Charter) entriesChangedIn(steps []step) *Charter {
	changed := &Charter{Stamp: c.Stamp, Lifetime: c.Lifetime, GossipKey: c.GossipKey, Grants: make(map[ID]Grant), Revoked: make(map[string]Stamp)}
	for _, step := range steps {
		for _, id := range step.grants {
			changed.Grants[id] = c.Grants[id]
		}
		for _, name := range step.revoked {
			changed.Revoked[name] = c.Revoked[name]
		}
		if step.parts&partPolicy != 0 {
			changed.Policy = c.Policy
		}
		if step.parts&partLists != 0 {
			changed.Serials, changed.Copies, changed.Trusted = c.Serials, c.Copies, c.Trusted
		}
	}
	return changed
}

// rebuild returns the edition that a delta describes, which the caller must still verify. It returns none if the state
// has that edition or has replaced it.
func (s *State) rebuild(d *Delta) ([]SignedCharter, error) {
	if d == nil || d.To == s.Digest() || s.Follows(d.To) {
		return nil, nil
	}
	var changed Charter
	if !s.Exists() || !hasPlausibleSize(d.Entries) || json.Unmarshal(d.Entries, &changed) != nil {
		return nil, ErrDelta
	}
	c := *s.charter
	c.Stamp, c.Lifetime, c.GossipKey = changed.Stamp, changed.Lifetime, changed.GossipKey
	c.Grants, c.Revoked = maps.Clone(c.Grants), maps.Clone(c.Revoked)
	maps.Copy(c.Grants, changed.Grants)
	maps.Copy(c.Revoked, changed.Revoked)
	if changed.Policy.Stamp != 0 {
		c.Policy = changed.Policy
	}
	if len(changed.Serials)+len(changed.Copies)+len(changed.Trusted) > 0 {
		c.Serials, c.Copies, c.Trusted = changed.Serials, changed.Copies, changed.Trusted
	}
	text, err := json.Marshal(&c)
	e := SignedCharter{Handovers: s.editions[0].Handovers, Charter: text, Signature: d.Signature}
	if id := e.digest(s.cluster); err != nil || digestOfEditions(id[:]) != d.To {
		return nil, ErrDelta
	}
	return []SignedCharter{e}, nil
}

// hasPlausibleSize limits the memory for entries that are parsed before their signature can be checked. An empty value
// takes far more memory than bytes, while a genuine one has at least minEntrySize bytes on average.
func hasPlausibleSize(entries []byte) bool {
	const minEntrySize = 12
	values := bytes.Count(entries, []byte(","))
	return len(entries) <= maxEdition && values <= min(maxValues, freeValues+len(entries)/minEntrySize)
}

// Follows reports whether the state with the given digest is a recent predecessor of s.
func (s *State) Follows(earlier Digest) bool { return len(s.history.since(earlier)) > 0 }

// Predecessors returns the digests of up to count states that s has replaced most recently.
func (s *State) Predecessors(count int) (digests []Digest) {
	for _, step := range slices.Backward(s.history[max(0, len(s.history)-count):]) {
		digests = append(digests, step.base)
	}
	return digests
}
