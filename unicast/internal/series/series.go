// Package series has the formats by which two nodes count the pushes from one to the other; see codec.Version.
//
// A series is the pushes of one instance for another, numbered from 0 in the order of the wire. A push carries no
// number. Its position on its connection gives it one, and a [Start] says where a connection continues.
package series

import "encoding/binary"

const (
	startMagic   = 'N'
	startVersion = 1
	startSize    = 26

	maxNumber = 1 << 60 // leaves room for sums
)

// Start is the frame before the first push of a connection that continues a series.
// A connection without one begins a series.
type Start struct {
	ID      uint64 // of the series: below the sequence numbers of its pushes, and above those of earlier series
	First   uint64 // the number of the connection's first push
	Repeats uint64 // so many pushes from First on were written before, and may have been handled
}

// Append appends the encoding to dst.
func (s Start) Append(dst []byte) []byte {
	dst = append(dst, startMagic, startVersion)
	return AppendNumber(AppendNumber(AppendNumber(dst, s.ID), s.First), s.Repeats)
}

// ParseStart decodes b, or reports that it is no Start.
func ParseStart(b []byte) (_ Start, ok bool) {
	if len(b) != startSize || b[0] != startMagic || b[1] != startVersion {
		return Start{}, false
	}
	s := Start{binary.BigEndian.Uint64(b[2:]), binary.BigEndian.Uint64(b[10:]), binary.BigEndian.Uint64(b[18:])}
	return s, s.First <= maxNumber && s.Repeats <= maxNumber
}

// AppendNumber appends the body of a ping to protocol.TopicPushed, or of its reply.
func AppendNumber(dst []byte, n uint64) []byte { return binary.BigEndian.AppendUint64(dst, n) }

// ParseNumber decodes such a body.
func ParseNumber(b []byte) (n uint64, ok bool) {
	if len(b) != 8 {
		return 0, false
	}
	return binary.BigEndian.Uint64(b), true
}
