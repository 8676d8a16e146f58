package wire

import (
	"encoding/binary"
	"slices"
)

// Numbers are those above From, up to To. An origin numbers its changes of a state without gaps, so a receiver knows
// what it has missed. The zero value stands for changes that are not counted.
type Numbers struct{ From, To uint64 }

// Batch is Changes with Numbers, and in fewer bytes: Origin (8), Span (8), From, To minus From, and each change behind
// its length. The numbers without a size are varints. A Batch travels in Parts, which name its state.
type Batch struct {
	State        string
	Origin, Span uint64
	Numbers
	Changes [][]byte
}

// Encode returns the encoding in segments, so that a long change is not copied.
func (b Batch) Encode() (segments [][]byte) {
	const long = 4 << 10
	last := binary.BigEndian.AppendUint64(nil, b.Origin)
	last = binary.BigEndian.AppendUint64(last, b.Span)
	last = binary.AppendUvarint(last, b.From)
	last = binary.AppendUvarint(last, b.To-b.From)
	for _, change := range b.Changes {
		last = binary.AppendUvarint(last, uint64(len(change)))
		if len(change) < long {
			last = append(last, change...)
			continue
		}
		segments = append(segments, last, change)
		last = nil
	}
	if last != nil {
		segments = append(segments, last)
	}
	return segments
}

// MaxChanges limits the changes in a Batch.
const MaxChanges = 1024

// ParseBatch decodes the joined Parts of a state. The result aliases them.
func ParseBatch(state string, body []byte) (Batch, error) {
	r := &reader{b: body}
	b := Batch{State: state, Origin: r.number(8), Span: r.number(8)}
	b.From = r.varint()
	b.To = b.From + r.varint()
	for len(r.b) > 0 && len(b.Changes) < MaxChanges {
		b.Changes = append(b.Changes, slices.Clip(r.bytes(r.varint())))
	}
	r.malformed = b.To < b.From || len(r.b) > 0
	return result(r, b)
}

func (r *reader) varint() uint64 {
	value, size := binary.Uvarint(r.b)
	if size <= 0 {
		r.b, r.truncated = nil, true
		return 0
	}
	r.b = r.b[size:]
	return value
}

// AsChanges returns the form for an acceptor that knows no Batch.
func (b Batch) AsChanges() Changes {
	c := Changes{State: b.State, Origin: b.Origin, Span: b.Span}
	for _, change := range b.Changes {
		c.List = AppendChange(c.List, change)
	}
	return c
}

// Part has the next bytes of a state's Batch: short name, 1 if more follow or else 0 (1), Bytes.
// The Parts of several states may alternate.
type Part struct {
	State string
	More  bool
	Bytes []byte
}

// Head returns the encoding of all that precedes the Bytes.
func (p Part) Head() []byte { return appendFlag(appendShort(nil, p.State), p.More) }

// ParsePart decodes the body of a FramePart. The result aliases it.
func ParsePart(body []byte) (Part, error) {
	r := &reader{b: body}
	p := Part{State: r.stateName(), More: r.number(1) != 0}
	p.Bytes = r.b
	return result(r, p)
}

func appendFlag(b []byte, isSet bool) []byte {
	if isSet {
		return append(b, 1)
	}
	return append(b, 0)
}
