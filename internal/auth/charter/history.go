package charter

import (
	"bytes"
	"encoding/binary"
	"reflect"
	"slices"
)

// Limits of a history. A node that is further behind gets the whole edition.
const (
	maxSteps   = 4096
	maxEntries = 2 * MaxGrants // total number of grants and revoked names in all steps
)

// history records which entries each recent change to the charter modified, oldest first. It stores no values,
// because a Delta takes them from the current charter. The slice is never modified.
type history []step

type step struct {
	base    Digest // digest of the state before the change
	parts   byte
	grants  []ID
	revoked []string
}

// The parts of a charter that a Delta contains either whole or not at all.
const (
	partPolicy = 1 << iota
	partLists  // Serials, Copies and Trusted
)

func (h history) since(base Digest) []step {
	for i, step := range slices.Backward(h) {
		if step.base == base {
			return h[i:]
		}
	}
	return nil
}

// historyAfter returns the history of next, the result of merging new editions into s. A handover to another CA
// starts a new history, because a Delta can neither change the CA nor remove an entry.
func (s *State) historyAfter(next *State) history {
	hasOtherHandovers := func(e *edition) bool { return !reflect.DeepEqual(e.Handovers, next.editions[0].Handovers) }
	if !s.Exists() || slices.ContainsFunc(slices.Concat(s.editions, next.editions), hasOtherHandovers) {
		return nil
	}
	h := append(slices.Clip(s.history), stepBetween(s.Digest(), s.charter, next.charter))
	entries := 0
	for i, step := range slices.Backward(h) {
		entries += len(step.grants) + len(step.revoked)
		if entries > maxEntries || len(h)-i > maxSteps {
			return h[i+1:]
		}
	}
	return h
}

func stepBetween(base Digest, before, after *Charter) step {
	s := step{base: base}
	for id, g := range after.Grants {
		if earlier, known := before.Grants[id]; !known || !g.hasStateOf(earlier) {
			s.grants = append(s.grants, id)
		}
	}
	for name, stamp := range after.Revoked {
		if stamp != before.Revoked[name] {
			s.revoked = append(s.revoked, name)
		}
	}
	slices.SortFunc(s.grants, ID.compare)
	slices.Sort(s.revoked)
	if after.Policy.Stamp != before.Policy.Stamp || !bytes.Equal(after.Policy.Text, before.Policy.Text) {
		s.parts |= partPolicy
	}
	// Comparing lengths is enough, because the lists only grow.
	if len(after.Serials) != len(before.Serials) || len(after.Copies) != len(before.Copies) || len(after.Trusted) != len(before.Trusted) {
		s.parts |= partLists
	}
	return s
}

func (g Grant) hasStateOf(other Grant) bool {
	return g.Closed == other.Closed && g.Appointed == other.Appointed && g.Dismissed == other.Dismissed && slices.EqualFunc(g.Keys, other.Keys, Key.Equal)
}

// historyVersion is the first byte of a stored history. Each step follows, encoded as its base (32 bytes), parts (1),
// number of grants (4), grant IDs (8 each), number of revoked names (4), and the names as length-prefixed fields.
const historyVersion = 1

func (h history) encode() []byte {
	if len(h) == 0 {
		return nil
	}
	b := []byte{historyVersion}
	for _, s := range h {
		b = append(append(b, s.base[:]...), s.parts)
		b = binary.BigEndian.AppendUint32(b, uint32(len(s.grants)))
		for _, id := range s.grants {
			b = append(b, id[:]...)
		}
		b = binary.BigEndian.AppendUint32(b, uint32(len(s.revoked)))
		b = appendFields(b, s.revoked...)
	}
	return b
}

// parseHistory decodes a stored history. It returns nil if the data is damaged or of another version, in which case
// peers receive whole editions.
func parseHistory(b []byte) (h history) {
	r := fieldReader{rest: b}
	if r.fixed(1)[0] != historyVersion {
		return nil
	}
	remaining := uint32(maxEntries)
	count := func() int {
		n := binary.BigEndian.Uint32(r.fixed(4))
		if n > remaining || int(n) > len(r.rest) {
			r.rest, r.short = nil, true
			return 0
		}
		remaining -= n
		return int(n)
	}
	for len(r.rest) > 0 && len(h) < maxSteps {
		s := step{base: Digest(r.fixed(len(Digest{}))), parts: r.fixed(1)[0]}
		for range count() {
			s.grants = append(s.grants, ID(r.fixed(len(ID{}))))
		}
		for range count() {
			s.revoked = append(s.revoked, string(r.field()))
		}
		h = append(h, s)
	}
	if r.short || len(r.rest) > 0 {
		return nil
	}
	return h
}
