// Package flow implements flow control and retransmission for the two directions of a stream. It does no I/O.
//
// Each direction is a byte sequence in which every message is encoded as its length followed by its body. An [Out]
// splits the bytes into frames, and keeps each frame until it is acknowledged. An [In] reorders the frames by offset,
// drops duplicates, and grants credit as the application reads. Neither type uses locks or timers.
package flow

import "hash/crc32"

const (
	MaxFrame = 64 << 10

	// MaxInFlight is the maximum number of frames in flight, counted from the oldest unacknowledged frame. Frames can
	// be reordered at the receiver, which buffers up to this many.
	MaxInFlight = 128

	// nagleThreshold is the number of frames in flight at which a partial frame is held back to collect more
	// messages. Nagle's algorithm (RFC 896) uses 1, but 2 keeps the peer busy while an acknowledgment is in transit.
	nagleThreshold = 2

	smallData  = 2 << 10 // pieces below this size in bytes are coalesced
	lengthSize = 4       // maximum size of a message's encoded length, in bytes
)

// Castagnoli is the table for CRC-32C. The checksum detects memory and software faults that TCP and TLS do not cover,
// and costs one instruction per eight bytes. It does not protect against forgery; only TLS does.
var Castagnoli = crc32.MakeTable(crc32.Castagnoli)
