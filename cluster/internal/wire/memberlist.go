package wire

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"iter"
	"slices"
)

// These constants are the first byte of memberlist's messages. Most are followed by a msgpack map.
const (
	KindPing     = 0
	KindAck      = 2
	KindSuspect  = 3
	KindAlive    = 4
	KindDead     = 5
	KindPushPull = 6
	KindCompound = 7
	KindUser     = 8
	KindCompress = 9
	KindNack     = 11
	KindChecksum = 12
	KindError    = 13
	KindLabel    = 244

	// Parley adds these two kinds.
	KindTLS       = 22
	KindEncrypted = 0xa1
)

func Labeled(label string, b []byte) []byte {
	if label == "" {
		return b
	}
	return slices.Concat([]byte{KindLabel, byte(len(label))}, []byte(label), b)
}

func afterLabel(b []byte) reader {
	r := reader{b: b}
	if r.skip(KindLabel) {
		r.sized(1)
	}
	return r
}

// Message encodes a memberlist message. The fields alternate between names and values, which are strings or uint32s.
func Message(kind byte, fields ...any) []byte {
	b := []byte{kind, 0x80 | byte(len(fields)/2)}
	for _, field := range fields {
		if text, ok := field.(string); ok && len(text) < 32 {
			b = append(append(b, 0xa0|byte(len(text))), text...)
		} else if ok {
			b = append(append(b, 0xda), Sized([]byte(text))...)
		} else {
			b = binary.BigEndian.AppendUint32(append(b, 0xce), field.(uint32))
		}
	}
	return b
}

// ErrorText returns the text of a KindError message, which may be truncated.
func ErrorText(b []byte) string {
	r := reader{b: b}
	r.bytes(2) // the kind and the map header
	r.value()  // the field name
	if r.number(1) == 0xda {
		r.bytes(2)
	}
	return string(r.b)
}

// Messages yields the non-empty messages of a packet. A probe or its reply comes first, piggybacked gossip after it.
func Messages(packet []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		r := afterLabel(packet)
		if r.skip(KindChecksum) {
			r.bytes(4)
		}
		if !r.skip(KindCompound) {
			if len(r.b) > 0 {
				yield(r.b)
			}
			return
		}
		for sizes := (reader{b: r.bytes(2 * r.number(1))}); len(sizes.b) > 0; {
			if m := r.bytes(sizes.number(2)); len(m) > 0 && !yield(m) {
				return
			}
		}
	}
}

// ProbeNumber returns the sequence number of a packet's first message, if that message is a ping or ack of the given
// kind.
func ProbeNumber(packet []byte, kind byte) (number uint32, ok bool) {
	_, value, ok := firstField(packet, kind, "SeqNo")
	return uint32(value), ok
}

func AckPayload(packet []byte) []byte {
	payload, _, _ := firstField(packet, KindAck, "Payload")
	return payload
}

func firstField(packet []byte, kind byte, name string) (text []byte, number uint64, ok bool) {
	var r reader
	Messages(packet)(func(first []byte) bool {
		r.b = first
		return false
	})
	if !r.skip(kind) {
		return nil, 0, false
	}
	for range (r.number(1) ^ 0x80) & 15 {
		field, _ := r.value()
		if text, number := r.value(); string(field) == name {
			return text, number, !r.truncated && !r.malformed
		}
	}
	return nil, 0, false
}

// Without returns packet without the messages that drop selects, or nil if none remain. A packet with a wrong
// checksum is returned unchanged, for memberlist to reject.
func Without(packet []byte, drop func(message []byte) bool) []byte {
	kept, dropped := make([][]byte, 0, 32), false
	for m := range Messages(packet) {
		if drop(m) {
			dropped = true
		} else {
			kept = append(kept, m)
		}
	}
	r := afterLabel(packet)
	label := packet[:len(packet)-len(r.b)]
	switch {
	case !dropped, r.skip(KindChecksum) && uint32(r.number(4)) != crc32.ChecksumIEEE(r.b):
		return packet
	case len(kept) == 0:
		return nil
	}
	return compound(label, kept)
}

// Packet encodes up to 255 messages as a memberlist gossip packet, with a checksum.
func Packet(label string, messages [][]byte) []byte {
	body := messages[0]
	if len(messages) > 1 {
		body = compound(nil, messages)
	}
	head := binary.BigEndian.AppendUint32([]byte{KindChecksum}, crc32.ChecksumIEEE(body))
	return append(Labeled(label, head), body...)
}

func compound(prefix []byte, messages [][]byte) []byte {
	head := append(slices.Clone(prefix), KindCompound, byte(len(messages)))
	for _, m := range messages {
		head = binary.BigEndian.AppendUint16(head, uint16(len(m)))
	}
	return slices.Concat(append([][]byte{head}, messages...)...)
}

func (r *reader) skip(kind byte) bool { return len(r.b) > 0 && r.b[0] == kind && r.bytes(1) != nil }

var (
	errCompressed = errors.New("the message is compressed, which Parley does not support")
	errEmpty      = errors.New("the packet is empty")
	errOversized  = errors.New("the packet is larger than any that a node sends")
	errNested     = errors.New("the packet has nested compound messages")
	errHeader     = errors.New("the header is malformed")
	errTooLarge   = errors.New("the announced size exceeds the limit")
)

// MaxPacket is the maximum packet size, which fits the largest certificate. The limit matters because each message in
// memberlist's queues keeps its whole packet in memory.
const MaxPacket = 8 << 10

// CheckPacket rejects packets that no Parley node sends, and that could make memberlist allocate much memory.
func CheckPacket(packet []byte) error {
	if len(packet) == 0 {
		return errEmpty
	}
	if len(packet) > MaxPacket {
		return errOversized
	}
	for m := range Messages(packet) {
		switch m[0] {
		case KindCompress:
			return errCompressed
		case KindCompound:
			return errNested
		}
	}
	return nil
}

// These stream sizes are in bytes.
const (
	MaxStream  = 20 << 20 // memberlist's own limit
	nodeMemory = 160      // approximate memory that memberlist preallocates for each announced node
	nodeSize   = 768      // upper bound on one node's size in a state exchange
)

// StreamSize parses the header at the start of a stream. It returns the memory that memberlist will allocate, and the
// maximum number of bytes after the header. The error is io.ErrUnexpectedEOF if b ends within the header.
func StreamSize(b []byte) (memory, size int, err error) {
	r := afterLabel(b)
	var nodes, bytes uint64
	switch r.number(1) {
	case KindCompress:
		err = errCompressed
	case KindPushPull, KindUser:
		nodes, bytes, err = r.header()
	}
	bytes += nodes * nodeSize
	switch {
	case r.truncated:
		return 0, 0, io.ErrUnexpectedEOF
	case err != nil:
		return 0, 0, err
	case bytes+nodes*nodeMemory > MaxStream:
		return 0, 0, errTooLarge
	}
	return int(bytes + nodes*nodeMemory), int(bytes), nil
}

// header reads a msgpack map of short names and numbers. Every number except the node count is treated as a byte
// count.
func (r *reader) header() (nodes, bytes uint64, err error) {
	fields := r.number(1) ^ 0x80
	if fields > 15 {
		return 0, 0, errHeader
	}
	for range fields {
		length := r.number(1) ^ 0xa0
		if length > 31 {
			return 0, 0, errHeader
		}
		name, value := r.bytes(length), r.number(1)
		switch {
		case value == 0xc2, value == 0xc3: // a boolean
			value = 0
		case value >= 0xcc && value <= 0xd3: // an integer of 1, 2, 4 or 8 bytes
			value = min(r.number(1<<(value&3)), MaxStream+1)
		case value >= 0x80:
			return 0, 0, errHeader
		}
		if string(name) == "Nodes" {
			nodes += value
		} else {
			bytes += value
		}
	}
	return nodes, bytes, nil
}
