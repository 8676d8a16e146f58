// Package flow implements flow control and retransmission for the two directions of a stream. It does no I/O.
//
// A direction is a sequence of bytes, in which each message is its length and its body. An [Out] cuts the bytes
// into frames, and keeps each until it is acknowledged. An [In] puts the frames in order by their offsets, drops
// copies, and grants credit as its reader reads. Neither has a lock or a clock.
package flow

import "hash/crc32"

const (
	// MaxFrame is the most data in a frame, in bytes.
	MaxFrame = 64 << 10

	// MaxInFlight is how many frames may be in flight, counted from the oldest that is not acknowledged.
	// Frames can overtake each other at the receiver, which keeps that many.
	MaxInFlight = 128

	// MaxInFlightBefore3 is MaxInFlight of the protocol levels before 3.
	MaxInFlightBefore3 = 32

	// nagleThreshold is how many frames in flight hold back one that is not full, so that it gathers further
	// messages. Nagle's algorithm (RFC 896) has 1; with 2 the peer has work while an acknowledgement travels.
	nagleThreshold = 2

	smallData  = 2 << 10 // bytes; smaller pieces share memory
	lengthSize = 4       // the most bytes that the length of a message takes
)

// Castagnoli is the table of CRC-32C. It finds faults of memory and software outside the checks of TCP
// and TLS, at one instruction for eight bytes. Only TLS protects against forgery.
var Castagnoli = crc32.MakeTable(crc32.Castagnoli)
