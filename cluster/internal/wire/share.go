package wire

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// Shared states travel over control connections that begin with FrameShare. Both ends beat.
//
//	dialer                   acceptor
//	                         FrameShare
//	FramePart …              a FrameTaken for each, in order
//	FrameTerms, FrameAsk     FrameTerms, FrameSlice …, FrameTell
//	FrameTerms, FrameOffer   FrameVerdict; or first it asks, and the dialer tells
//
// An acceptor of an earlier release begins with a beat. It takes FrameChanges in place of FramePart, and ignores the
// kinds from FramePart on.
//
// A long body is cut up. All pieces but the last are FramePieces, and the last has the kind of the whole.
const (
	FrameShare   = 16 // empty
	FramePiece   = 17 // a piece of the next frame of another kind
	FrameChanges = 18 // Changes
	FrameTaken   = 19 // 1 if the changes were taken, 0 if the policy forbids them (1)
	FrameAsk     = 20 // an Ask
	FrameTell    = 21 // a Tell
	FramePart    = 22 // a Part
	FrameTerms   = 23 // Terms
	FrameOffer   = 24 // an Ask without a Summary: its sender leaves, and wants the acceptor to have its state
	FrameVerdict = 25 // one of the Verdict values (1), and for VerdictFailed the reason
	FrameSlice   = 26 // a share of what the asker lacks, which it can merge alone; only for one that has sent Terms
)

// The answers to an offer.
const (
	VerdictKept     = 1 // the acceptor has all of the state, and stays
	VerdictDeclined = 2 // it leaves too, or does not share the state
	VerdictFailed   = 3
)

// MsgDigests is the kind of user message that has Digests. Only instances with HasOnePort get it.
const MsgDigests = 13

// ReservedState begins the names of Parley's own states, which all nodes with a certificate share.
const ReservedState = "$"

// stateName reads the name of a shared state.
func (r *reader) stateName() string {
	name := string(r.sized(1))
	plain := name
	if name != "" && name[:1] == ReservedState {
		plain = name[1:]
	}
	r.malformed = r.malformed || codec.ValidService(plain) != nil
	return name
}

// Changes are some changes of one state: short name, Origin (8), Span (8), List.
type Changes struct {
	State  string
	Origin uint64 // the instance that made them
	Span   uint64 // the receiver passes them on to the instances whose number is up to so much above its own, modulo 2^64
	List   []byte // each change has its length in front, in 4 bytes
}

// AppendChange adds a change to the List of Changes.
func AppendChange(list, change []byte) []byte {
	return append(binary.BigEndian.AppendUint32(list, uint32(len(change))), change...)
}

// Head returns the encoding of all that precedes the List.
func (c Changes) Head() []byte {
	b := appendShort(nil, c.State)
	b = binary.BigEndian.AppendUint64(b, c.Origin)
	return binary.BigEndian.AppendUint64(b, c.Span)
}

// ParseChanges decodes the body of a FrameChanges. The result aliases it.
func ParseChanges(body []byte) (Changes, error) {
	r := &reader{b: body}
	c := Changes{State: r.stateName(), Origin: r.number(8), Span: r.number(8)}
	c.List = r.b
	for len(r.b) > 0 {
		r.sized(4)
	}
	return result(r, c)
}

// All yields the changes in the List.
func (c Changes) All() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		r := reader{b: c.List}
		for len(r.b) > 0 {
			change := r.sized(4)
			if !yield(change[:len(change):len(change)]) {
				return
			}
		}
	}
}

// Ask is a request for what the asker lacks of a state: short name, From (8), Others (4), Digest (8), Summary.
type Ask struct {
	State   string
	From    uint64 // the asker's instance
	Others  uint32 // the writers that it knows besides itself and the teller
	Digest  uint64
	Summary []byte // empty: the asker wants a snapshot
}

// Head returns the encoding of all that precedes the Summary.
func (a Ask) Head() []byte {
	b := binary.BigEndian.AppendUint64(appendShort(nil, a.State), a.From)
	b = binary.BigEndian.AppendUint32(b, a.Others)
	return binary.BigEndian.AppendUint64(b, a.Digest)
}

// ParseAsk decodes the body of a FrameAsk. The result aliases it.
func ParseAsk(body []byte) (Ask, error) {
	r := &reader{b: body}
	a := Ask{State: r.stateName(), From: r.number(8), Others: uint32(r.number(4)), Digest: r.number(8)}
	a.Summary = r.b
	return result(r, a)
}

// Tell answers an Ask: Status (1), Digest (8), Lacking.
type Tell struct {
	Status  byte
	Digest  uint64 // of the teller's state, before it made Lacking
	Lacking []byte
}

// The values of Tell.Status.
const (
	TellSynced    = 1 // the teller has caught up with the cluster
	TellUnsynced  = 2 // it is still catching up, or has been alone
	TellNotShared = 3
	TellBusy      = 4 // its memory for answers is used up, or it is amid its first copy
	TellTooLarge  = 5
	TellMoreToAsk = 6 // it is unsynced, and is still joining or knows more writers than the asker
)

// Head returns the encoding of all that precedes Lacking.
func (t Tell) Head() []byte { return binary.BigEndian.AppendUint64([]byte{t.Status}, t.Digest) }

// ParseTell decodes the body of a FrameTell. The result aliases it.
func ParseTell(body []byte) (Tell, error) {
	r := &reader{b: body}
	t := Tell{Status: byte(r.number(1)), Digest: r.number(8)}
	t.Lacking = r.b
	r.malformed = t.Status < TellSynced || t.Status > TellMoreToAsk
	return result(r, t)
}

// Terms precede an Ask or a Tell: short Kind, and for each Count its Origin (8), its Number (8) and its Age in
// milliseconds (4).
type Terms struct {
	Kind   string  // of the sender's state; empty for one without options
	Counts []Count // that the Tell includes
}

// Count says that a state includes all changes of an origin up to a number.
type Count struct {
	Origin, Number uint64
	Age            time.Duration // of the last of them; only Terms carry it
}

// MaxCounts limits Terms.Counts.
const MaxCounts = 16384

// Append appends the encoding of t.
func (t Terms) Append(b []byte) []byte {
	b = appendShort(b, t.Kind)
	for _, c := range t.Counts {
		b = appendPair(b, c.Origin, c.Number)
		b = binary.BigEndian.AppendUint32(b, uint32(min(c.Age.Milliseconds(), 1<<32-1)))
	}
	return b
}

// ParseTerms decodes the body of a FrameTerms.
func ParseTerms(body []byte) (Terms, error) {
	r := &reader{b: body}
	t := Terms{Kind: string(r.sized(1))}
	for len(r.b) > 0 && len(t.Counts) < MaxCounts {
		t.Counts = append(t.Counts, Count{Origin: r.number(8), Number: r.number(8), Age: time.Duration(r.number(4)) * time.Millisecond})
	}
	r.malformed = strings.ContainsFunc(t.Kind, func(c rune) bool { return c < ' ' || c > '~' }) // errors show it
	return result(r, t)
}

func appendPair(b []byte, first, second uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, first), second)
}

// Digests describe some states of an instance: its short name, its number (8), Purpose (1), and
// pairs of numbers (8, 8). A Digest is one pair. A Tally is the pair of the number of its Counts and its ID, and then
// a pair for each Count. Earlier releases take those for the digests of states that they do not share.
type Digests struct {
	From    Instance
	Purpose Purpose
	States  []Digest
	Tallies []Tally
}

// Purpose says why Digests are sent. Earlier releases take all but Regular for a Reply.
type Purpose byte

const (
	Regular Purpose = iota
	Reply
	Farewell // the sender is about to leave these states

	// The answers to a Farewell repeat its digests.
	Keeps    // the sender stays, and includes the state
	Covers   // it stays, has caught up, and has what the Tally counts
	Lacks    // it stays
	Declines // it leaves too, or does not share the state
)

// Tally describes a state whose digest would say nothing, since changes are on their way.
type Tally struct {
	ID     uint64
	Counts []Count
}

// Pairs returns the number of pairs in the encoding.
func (d Digests) Pairs() int {
	pairs := len(d.States)
	for _, t := range d.Tallies {
		pairs += 1 + len(t.Counts)
	}
	return pairs
}

// Digest describes one state.
type Digest struct {
	ID  uint64 // DigestOf its name
	Sum uint64 // DigestOf its summary, or else of its snapshot
}

// MaxDigests limits Digests.Pairs, so that the user message fits the smallest packet.
const MaxDigests = 20

// DigestOf returns the first 8 bytes of b's SHA-256, or 0 for no bytes.
func DigestOf(b []byte) uint64 {
	if len(b) == 0 {
		return 0
	}
	sum := sha256.Sum256(b)
	return binary.BigEndian.Uint64(sum[:])
}

// Append appends the encoding of d.
func (d Digests) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(appendShort(b, d.From.Name), d.From.ID)
	b = append(b, byte(d.Purpose))
	for _, s := range d.States {
		b = appendPair(b, s.ID, s.Sum)
	}
	for _, t := range d.Tallies {
		b = appendPair(b, uint64(len(t.Counts)), t.ID)
		for _, c := range t.Counts {
			b = appendPair(b, c.Origin, c.Number)
		}
	}
	return b
}

// ParseDigests decodes the payload of a MsgDigests.
func ParseDigests(payload []byte) (Digests, error) {
	r := &reader{b: payload}
	d := Digests{From: Instance{Name: r.name(), ID: r.number(8)}, Purpose: Purpose(r.number(1))}
	r.b = r.b[:min(len(r.b), 16*MaxDigests)]
	for len(r.b) > 0 {
		first, second := r.number(8), r.number(8)
		if first >= MaxDigests { // as good as every hash
			d.States = append(d.States, Digest{ID: first, Sum: second})
			continue
		}
		t := Tally{ID: second}
		for range first {
			t.Counts = append(t.Counts, Count{Origin: r.number(8), Number: r.number(8)})
		}
		d.Tallies = append(d.Tallies, t)
	}
	return result(r, d)
}
