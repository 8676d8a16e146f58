package charter

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"slices"
)

// ErrDelta means that applying a Delta to the receiver's charter does not produce a signed edition. The receiver
// needs the whole edition instead.
var ErrDelta = errors.New("the change does not apply to this node's charter")

// Delta is an edition without the entries that the receiver already has. It is not signed separately: the receiver
// reconstructs the edition's exact bytes, and verifies the CA's signature on them.
type Delta struct {
	To        Digest `json:"to"`        // the State.Digest that results from applying the delta
	Entries   []byte `json:"entries"`   // a Charter in JSON, with the new values of the changed entries
	Signature []byte `json:"signature"` // the CA's signature on the whole edition
}

// DeltaFrom returns the delta from the state with digest base to s. It returns nil if that state is not a recent
// predecessor of s, or if s is forked.
func (s *State) DeltaFrom(base Digest) *Delta {
	steps := s.history.since(base)
	if len(steps) == 0 || len(s.editions) != 1 {
		return nil
	}
	// Cache the result, because after a change all leaves ask for the same delta.
	const cached = 4
	if d, ok := s.deltas.Get(base, cached); ok {
		return d
	}
	entries, _ := json.Marshal(s.charter.entriesChangedIn(steps)) // cannot fail: the charter was parsed from JSON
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

// rebuild reconstructs the edition that d describes. The caller must still verify its signature. The result is empty
// if s already has that edition or a successor.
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

// hasPlausibleSize bounds the memory used to parse entries before their signature can be checked. Even an empty JSON
// value takes a lot of memory once parsed. Genuine values average at least minEntrySize bytes.
func hasPlausibleSize(entries []byte) bool {
	const minEntrySize = 12
	values := bytes.Count(entries, []byte(","))
	return len(entries) <= maxEdition && values <= min(maxValues, freeValues+len(entries)/minEntrySize)
}

func (s *State) Follows(earlier Digest) bool { return len(s.history.since(earlier)) > 0 }

// Predecessors returns the digests of up to count of the most recent predecessors of s, newest first.
func (s *State) Predecessors(count int) (digests []Digest) {
	for _, step := range slices.Backward(s.history[max(0, len(s.history)-count):]) {
		digests = append(digests, step.base)
	}
	return digests
}
