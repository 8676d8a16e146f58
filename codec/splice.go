package codec

import "encoding/binary"

// SpliceOp is what a SpliceFrame asks of a relay.
type SpliceOp uint8

// The numbers are those on the wire.
const (
	SpliceCalls     SpliceOp = iota + 1 // connect to the endpoint for calls of the node that Data names
	SplicePushes                        // the same for pushes
	SpliceWrite                         // write Data
	SpliceRead                          // answer with the next Data; none means the end
	SpliceEnd                           // close the writing direction
	SpliceListeners                     // connect to the listeners of the node that Data names; only in a tunnel
)

// SpliceFrame is a request to a relay that splices a connection, or the relay's answer; see [Version].
// Only earlier releases send it.
type SpliceFrame struct {
	Op       SpliceOp
	Chunk    uint32 // when opening: the most Data that this side accepts in a frame
	Instance uint64 // when opening: of the node to connect to
	Data     []byte
}

// Opens reports whether f asks for a connection.
func (f SpliceFrame) Opens() bool {
	return f.Op == SpliceCalls || f.Op == SplicePushes || f.Op == SpliceListeners
}

// Append appends the encoding to dst.
func (f SpliceFrame) Append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, Version, byte(f.Op)), f.Chunk)
	return append(binary.BigEndian.AppendUint64(dst, f.Instance), f.Data...)
}

// ParseSpliceFrame decodes b. Data aliases b. Errors: *VersionError, *FormatError.
func ParseSpliceFrame(b []byte) (SpliceFrame, error) {
	r := newReader("splice frame", b)
	f := SpliceFrame{SpliceOp(r.uint(1)), uint32(r.uint(4)), r.uint(8), r.rest()}
	if f.Op < SpliceCalls || f.Op > SpliceListeners {
		r.check("operation", ErrKind)
	}
	return parsed(&r, f)
}
