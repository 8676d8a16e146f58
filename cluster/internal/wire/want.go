package wire

import (
	"encoding/binary"
	"iter"
)

// These frame types let a client subscribe to a subset of the leaves. A client that sends a FrameWant before its
// FrameFollow receives entries only for the members, and for the leaves that match its selectors. It may change its
// selectors at any time.
//
//	client                       home
//	FrameWant, FrameFollow       FrameEntry …, FrameListed, FrameAnswer
//	FrameWant                    FrameEntry …, FrameAnswer
//	FrameSite (a leaf)           FrameNeighbors, and again after each change; FrameSite to the watching members
const (
	FrameWant      = 32 // a Want
	FrameAnswer    = 33 // an Answer
	FrameSite      = 34 // a Site
	FrameNeighbors = 35 // Neighbors
)

// Selector describes a set of leaves. It is encoded as Kind (1) and the sized Text.
type Selector struct {
	Kind byte
	Text string
}

// These are the kinds of Selector. If a home does not know a selector's kind, the selector matches no leaves.
const (
	SelectAll     = 1
	SelectName    = 2
	SelectService = 3 // the leaves that may offer the service, which includes groups
	SelectTag     = 4 // the leaves with the tag "key=value"
	SelectState   = 5 // the leaves that may have the named shared state
)

// IsSearch reports whether a home has to examine every leaf to find the matches of s.
func (s Selector) IsSearch() bool { return s.Kind != SelectAll && s.Kind != SelectName }

func CountSearches(selectors iter.Seq[Selector]) (count int) {
	for s := range selectors {
		if s.IsSearch() {
			count++
		}
	}
	return count
}

const (
	// MaxSelectors limits the number of selectors per client. MaxSearches limits how many of them may be searches.
	MaxSelectors = 2048
	MaxSearches  = 256

	// MaxSelectorText limits the length of a selector's text, so that MaxSelectors/2 selectors fit into one frame.
	MaxSelectorText = 240
)

// Want changes the selectors of a client. Additions are applied before removals. It is encoded as Number (8) followed
// by the lists Add and Drop, each of which starts with a count (2).
type Want struct {
	Number uint64 // increases with each Want from an instance
	Add    []Selector
	Drop   []Selector
}

func (w Want) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, w.Number)
	for _, list := range [][]Selector{w.Add, w.Drop} {
		b = binary.BigEndian.AppendUint16(b, uint16(len(list)))
		for _, s := range list {
			b = append(append(b, s.Kind), Sized([]byte(s.Text))...)
		}
	}
	return b
}

func ParseWant(b []byte) (Want, error) {
	r := &reader{b: b}
	return result(r, Want{Number: r.number(8), Add: r.selectors(), Drop: r.selectors()})
}

func (r *reader) selectors() (list []Selector) {
	count := r.number(2)
	r.malformed = r.malformed || count > MaxSelectors
	for i := uint64(0); i < count && !r.truncated && !r.malformed; i++ {
		s := Selector{Kind: byte(r.number(1)), Text: string(r.sized(2))}
		r.malformed = len(s.Text) > MaxSelectorText
		list = append(list, s)
	}
	return list
}

// Answer acknowledges a Want and all earlier ones. The home sends it after the last entry that the Want triggered. It
// is encoded as the Want's Number (8) and three counts (4 each).
type Answer struct {
	Number uint64

	Alive, Left, Failed uint32 // the number of nodes that the home lists with each status
}

func (a Answer) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, a.Number)
	for _, count := range []uint32{a.Alive, a.Left, a.Failed} {
		b = binary.BigEndian.AppendUint32(b, count)
	}
	return b
}

func ParseAnswer(b []byte) (Answer, error) {
	r := &reader{b: b}
	return result(r, Answer{Number: r.number(8), Alive: uint32(r.number(4)), Left: uint32(r.number(4)), Failed: uint32(r.number(4))})
}

// Site identifies the local network that a leaf is in. It is encoded as the leaf's short name and an ID (8) that all
// leaves in that network share.
type Site struct {
	Leaf string
	ID   uint64 // 0 if the leaf has no site
}

func (s Site) Append(b []byte) []byte {
	return binary.BigEndian.AppendUint64(appendShort(b, s.Leaf), s.ID)
}

func ParseSite(b []byte) (Site, error) {
	r := &reader{b: b}
	return result(r, Site{Leaf: r.name(), ID: r.number(8)})
}

// MaxNeighbors limits the names in Neighbors. The leaves of a larger site get an empty list, so they track only the
// leaves that they use.
const MaxNeighbors = 128

// Neighbors lists the leaves at one site. It is encoded as a count (1) followed by that many short names.
type Neighbors []string

func (n Neighbors) Append(b []byte) []byte { return appendHomes(b, n) }

func ParseNeighbors(b []byte) (names Neighbors, _ error) {
	r := &reader{b: b}
	count := r.number(1)
	r.malformed = count > MaxNeighbors
	for i := uint64(0); i < count && !r.truncated && !r.malformed; i++ {
		names = append(names, r.name())
	}
	return result(r, names)
}

var EveryLeaf = Selector{Kind: SelectAll}

func LeafNamed(name string) Selector { return Selector{Kind: SelectName, Text: name} }
