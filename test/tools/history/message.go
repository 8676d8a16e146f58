package history

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
)

// MinSize is the size of the smallest message, in bytes.
const MinSize = headerSize + sumSize

const (
	headerSize = 36
	sumSize    = 4
	magic      = 0x68697374 // "hist"
)

// A Message is a self-describing test payload that identifies its sender, path and sequence number and, for a reply,
// its request. It is padded to Size with bytes derived from those fields, and ends with a checksum, so any lost,
// duplicated or swapped part is detected.
type Message struct {
	Sender uint64
	Path   uint32 // the connection that it was created for; a History tracks the path of a resend
	Seq    uint64 // per sender, from 1
	Size   int    // at least MinSize
	Echo   uint32 // the Sum of the request for a reply; otherwise 0
	By     uint32 // identifies the replying node; otherwise 0
	Sum    uint32 // set by Append and Parse
}

// Append appends m's bytes to b, and sets m.Sum.
func (m *Message) Append(b []byte) []byte {
	m.Size = max(m.Size, MinSize)
	start := len(b)
	b = slices.Grow(b, m.Size)
	b = binary.BigEndian.AppendUint32(b, magic)
	b = binary.BigEndian.AppendUint64(b, m.Sender)
	b = binary.BigEndian.AppendUint32(b, m.Path)
	b = binary.BigEndian.AppendUint32(b, m.Echo)
	b = binary.BigEndian.AppendUint64(b, m.Seq)
	b = binary.BigEndian.AppendUint32(b, uint32(m.Size))
	b = binary.BigEndian.AppendUint32(b, m.By)
	x := uint64(m.By)<<32 ^ m.Sender ^ m.Seq<<1 ^ uint64(m.Echo)<<8 | 1
	for end := start + m.Size - sumSize; len(b) < end; {
		x ^= x << 13
		x ^= x >> 7
		x ^= x << 17
		if end-len(b) >= 8 {
			b = binary.BigEndian.AppendUint64(b, x)
		} else {
			b = append(b, byte(x))
		}
	}
	m.Sum = crc32.Checksum(b[start:], crc32.MakeTable(crc32.Castagnoli))
	return binary.BigEndian.AppendUint32(b, m.Sum)
}

var (
	errAltered = errors.New("corrupt or unknown message")
	errReply   = errors.New("a reply was delivered as a message")
)

// Parse decodes a message, and verifies its size and checksum.
func Parse(b []byte) (Message, error) {
	if len(b) < MinSize || binary.BigEndian.Uint32(b) != magic {
		return Message{}, fmt.Errorf("%w: %d bytes, starting with %x", errAltered, len(b), b[:min(len(b), headerSize)])
	}
	m := Message{
		Sender: binary.BigEndian.Uint64(b[4:]),
		Path:   binary.BigEndian.Uint32(b[12:]),
		Echo:   binary.BigEndian.Uint32(b[16:]),
		Seq:    binary.BigEndian.Uint64(b[20:]),
		By:     binary.BigEndian.Uint32(b[32:]),
		Sum:    binary.BigEndian.Uint32(b[len(b)-sumSize:]),
	}
	if size := binary.BigEndian.Uint32(b[28:]); uint64(size) != uint64(len(b)) {
		return Message{}, fmt.Errorf("%w: got %d bytes, want %d, sender %d, message %d", errAltered, len(b), size, m.Sender, m.Seq)
	}
	m.Size = len(b)
	if sum := crc32.Checksum(b[:len(b)-sumSize], crc32.MakeTable(crc32.Castagnoli)); sum != m.Sum {
		return Message{}, fmt.Errorf("%w: %d bytes with the wrong checksum, sender %d, message %d", errAltered, len(b), m.Sender, m.Seq)
	}
	return m, nil
}

// Reply returns the named node's reply to m, of size bytes.
func (m *Message) Reply(by string, size int) *Message {
	return &Message{Sender: m.Sender, Path: m.Path, Seq: m.Seq, Size: max(size, MinSize), Echo: m.Sum, By: uint32(hashName(by))}
}

// Answers reports whether m is the reply to request.
func (m *Message) Answers(request *Message) bool {
	return m.Sender == request.Sender && m.Path == request.Path && m.Seq == request.Seq && m.Echo == request.Sum
}
