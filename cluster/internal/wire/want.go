package wire

import (
	"encoding/binary"
	"iter"
)

// A client that sends a FrameWant before its FrameFollow is told only of the members, and of the leaves that match its
// selectors. It may change them at any time.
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

// Selector describes a set of leaves: its kind (1), and a sized text.
type Selector struct {
	Kind byte
	Text string
}

// The kinds of Selector. A home matches no leaf for a kind that it does not know.
const (
	SelectAll     = 1
	SelectName    = 2
	SelectService = 3 // the leaves that may offer the service, which includes groups
	SelectTag     = 4 // the leaves with the tag "key=value"
	SelectState   = 5 // the leaves that may share the state
)

// IsSearch reports whether a home has to examine every leaf to find the matches of s.
func (s Selector) IsSearch() bool { return s.Kind != SelectAll && s.Kind != SelectName }

// CountSearches returns the number of selectors for which IsSearch is true.
func CountSearches(selectors iter.Seq[Selector]) (count int) {
	for s := range selectors {
		if s.IsSearch() {
			count++
		}
	}
	return count
}

const (
	// MaxSelectors limits the selectors of one client, and MaxSearches those among them for which IsSearch is true.
	MaxSelectors = 2048
	MaxSearches  = 256

	// MaxSelectorText limits the text of a selector. Half of MaxSelectors then fit into one frame.
	MaxSelectorText = 240
)

// Want changes the selectors of a client: a number (8), then the added and the dropped selectors, each list with a
// count (2). The additions apply first.
type Want struct {
	Number uint64 // grows with each Want of an instance
	Add    []Selector
	Drop   []Selector
}

// Append appends the encoding of w.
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

// ParseWant decodes a Want.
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

// Answer follows the last entry that a Want has caused, and also answers all earlier ones: the Want's number (8), and
// three counts (4 each).
type Answer struct {
	Number uint64

	Alive, Left, Failed uint32 // the nodes that the home lists, by status
}

// Append appends the encoding of a.
func (a Answer) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, a.Number)
	for _, count := range []uint32{a.Alive, a.Left, a.Failed} {
		b = binary.BigEndian.AppendUint32(b, count)
	}
	return b
}

// ParseAnswer decodes an Answer.
func ParseAnswer(b []byte) (Answer, error) {
	r := &reader{b: b}
	return result(r, Answer{Number: r.number(8), Alive: uint32(r.number(4)), Left: uint32(r.number(4)), Failed: uint32(r.number(4))})
}

// Site says in which local network a leaf is: its short name, and an ID (8) that all leaves of that network share.
type Site struct {
	Leaf string
	ID   uint64 // 0: none
}

// Append appends the encoding of s.
func (s Site) Append(b []byte) []byte {
	return binary.BigEndian.AppendUint64(appendShort(b, s.Leaf), s.ID)
}

// ParseSite decodes a Site.
func ParseSite(b []byte) (Site, error) {
	r := &reader{b: b}
	return result(r, Site{Leaf: r.name(), ID: r.number(8)})
}

// MaxNeighbors limits Neighbors.
const MaxNeighbors = 128

// Neighbors are the leaves at one site: a count (1), and that many short names.
type Neighbors []string

// Append appends the encoding of n.
func (n Neighbors) Append(b []byte) []byte { return appendHomes(b, n) }

// ParseNeighbors decodes Neighbors.
func ParseNeighbors(b []byte) (names Neighbors, _ error) {
	r := &reader{b: b}
	count := r.number(1)
	r.malformed = count > MaxNeighbors
	for i := uint64(0); i < count && !r.truncated && !r.malformed; i++ {
		names = append(names, r.name())
	}
	return result(r, names)
}
