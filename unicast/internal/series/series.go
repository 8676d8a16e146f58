// Package series implements the wire formats with which two nodes count the pushes from one to the other; see
// wirefmt.Version.
//
// A series is the sequence of pushes from one instance to another, numbered from 0 in the order in which they are
// written. A push does not carry its number. The receiver derives the number from the push's position on its
// connection, and from the [Start] frame that specifies where the connection continues the series.
package series

import "encoding/binary"

const (
	startMagic   = 'N'
	startVersion = 1
	startSize    = 26

	maxNumber = 1 << 60 // prevents sums from overflowing
)

// Start is the frame that precedes the first push on a connection that continues a series. A connection without one
// starts a new series.
type Start struct {
	ID      uint64 // identifies the series; below the sequence numbers of its pushes, and above those of earlier series
	First   uint64 // the number of the connection's first push
	Repeats uint64 // number of pushes, starting at First, that were written before and may have been handled
}

func (s Start) Append(dst []byte) []byte {
	dst = append(dst, startMagic, startVersion)
	return AppendNumber(AppendNumber(AppendNumber(dst, s.ID), s.First), s.Repeats)
}

func ParseStart(b []byte) (_ Start, ok bool) {
	if len(b) != startSize || b[0] != startMagic || b[1] != startVersion {
		return Start{}, false
	}
	s := Start{binary.BigEndian.Uint64(b[2:]), binary.BigEndian.Uint64(b[10:]), binary.BigEndian.Uint64(b[18:])}
	return s, s.First <= maxNumber && s.Repeats <= maxNumber
}

func AppendNumber(dst []byte, n uint64) []byte { return binary.BigEndian.AppendUint64(dst, n) }

func ParseNumber(b []byte) (n uint64, ok bool) {
	if len(b) != 8 {
		return 0, false
	}
	return binary.BigEndian.Uint64(b), true
}
