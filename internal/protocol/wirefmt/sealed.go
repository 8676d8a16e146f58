package wirefmt

import "encoding/binary"

// AppendSealed appends a message with its author's seal from package identity:
// the seal's length (2 bytes, big endian), the seal, the message.
func AppendSealed(dst, seal, message []byte) []byte {
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(seal)))
	return append(append(dst, seal...), message...)
}

// SealedOverhead is the number of bytes that AppendSealed adds to a seal and a message.
const SealedOverhead = 2

// ParseSealed splits the output of AppendSealed. Both parts alias b.
//
// Errors: *FormatError, wrapping ErrTruncated.
func ParseSealed(b []byte) (seal, message []byte, err error) {
	r := reader{Input: b, What: "sealed message"}
	seal, message = r.Bytes(r.Uint(SealedOverhead)), r.Rest()
	return seal, message, r.Err
}
