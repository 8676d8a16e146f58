package wirefmt

import (
	"encoding/binary"
)

const (
	defineMagic  = 'D'
	shortMagic   = 'S'
	shortVersion = 1

	// DefinitionOverhead is the number of bytes that a Definition adds to its envelope.
	DefinitionOverhead = 11
)

// Definition is the frame that gives a push's envelope an index on its connection.
// Later pushes with the same addressing travel as short frames.
type Definition struct {
	Index    uint8
	Base     uint64 // the connection's n-th short frame has the sequence number Base+n
	Envelope []byte // an encoded push, which is delivered too
}

// Append appends the encoding to dst.
func (d Definition) Append(dst []byte) []byte {
	return append(binary.BigEndian.AppendUint64(append(dst, defineMagic, shortVersion, d.Index), d.Base), d.Envelope...)
}

// ParseDefinition decodes b. ok is false if b is not a Definition. Envelope aliases b and is not validated.
func ParseDefinition(b []byte) (d Definition, ok bool) {
	if len(b) < DefinitionOverhead || b[0] != defineMagic || b[1] != shortVersion {
		return d, false
	}
	return Definition{b[2], binary.BigEndian.Uint64(b[3:]), b[DefinitionOverhead:]}, true
}

// ShortHead returns the bytes that precede the body in a short frame.
func ShortHead(index uint8) [2]byte { return [2]byte{shortMagic, index} }

// ParseShort decodes b. ok is false if b is not a short frame. body aliases b, and is nil if empty.
func ParseShort(b []byte) (index uint8, body []byte, ok bool) {
	if len(b) < 2 || b[0] != shortMagic {
		return 0, nil, false
	}
	if len(b) > 2 {
		body = b[2:]
	}
	return b[1], body, true
}
