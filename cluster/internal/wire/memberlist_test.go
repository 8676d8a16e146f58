package wire

import (
	"bytes"
	"encoding/binary"
	"io"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// Compressed messages are rejected because one can expand to forty megabytes.
func TestCheckPacket(t *testing.T) {
	ping, squeezed := []byte{0, 0x81}, []byte{KindCompress, 0x82}
	compound := func(parts ...[]byte) []byte {
		b := []byte{KindCompound, byte(len(parts))}
		for _, p := range parts {
			b = binary.BigEndian.AppendUint16(b, uint16(len(p)))
		}
		return append(b, bytes.Join(parts, nil)...)
	}
	checked := func(b []byte) []byte { return append([]byte{KindChecksum, 1, 2, 3, 4}, b...) }
	for _, c := range []struct {
		b    []byte
		want error
	}{
		{ping, nil},
		{checked(ping), nil},
		{compound(ping, nil, ping), nil},
		{checked(compound(ping, ping)), nil},
		{squeezed, errCompressed},
		{checked(squeezed), errCompressed},
		{compound(ping, squeezed), errCompressed},
		{checked(compound(ping, nil, squeezed, ping)), errCompressed},
		{compound(ping, compound(squeezed)), errNested},
		{append([]byte{KindLabel, 1, 'a'}, checked(squeezed)...), errCompressed},
		{compound(ping)[:3], nil},
	} {
		if err := CheckPacket(c.b); err != c.want {
			t.Errorf("CheckPacket(%v) = %v, want %v", c.b, err, c.want)
		}
	}
}

func TestStreamSize(t *testing.T) {
	header := Labeled("shop", []byte("\x06\x83\xa4Join\xc3\xa5Nodes\xcd\x10\x00\xacUserStateLen\x07"))
	if memory, size, err := StreamSize(header); err != nil || size != 4096*nodeSize+7 || memory <= size || memory > 4<<20 {
		t.Errorf("got memory %d, size %d, %v; want size %d and up to 4 MiB of memory", memory, size, err, 4096*nodeSize+7)
	}
	for n := range header {
		if _, _, err := StreamSize(header[:n]); err != io.ErrUnexpectedEOF {
			t.Errorf("first %d bytes: got %v, want io.ErrUnexpectedEOF", n, err)
		}
	}
}

func FuzzHeaders(f *testing.F) {
	fuzzing.Add(f, []byte("\x06\x81\xa5Nodes\xcd\x01\x00"))
	fuzzing.Add(f, []byte{KindLabel, 2, 'a', 'b', KindUser, 0x81})
	fuzzing.Add(f, []byte{KindCompound, 1, 0, 1, KindPing})
	fuzzing.Add(f, Message(KindPing, "Node", "a", "SeqNo", uint32(7)))
	fuzzing.Add(f, Request{Number: 1, Seal: []byte("seal"), Body: []byte("body")}.Payload())
	f.Fuzz(func(t *testing.T, b []byte) {
		memory, size, err := StreamSize(b)
		if size < 0 || size > memory || memory > MaxStream || err != nil && memory != 0 || len(b) >= 1024 && err == io.ErrUnexpectedEOF {
			t.Errorf("StreamSize returned inconsistent results: %d, %d, %v", memory, size, err)
		}
		if q := ParseRequest(MsgQuery, b); len(q.Body) > 0 && !bytes.Equal(q.Payload(), b) {
			t.Errorf("%x parsed to %+v, which encodes differently", b, q)
		}
		fuzzing.Allocs(t, len(b), func() {
			_, _, _ = StreamSize(b)
			_ = CheckPacket(b)
			_, _ = ProbeNumber(b, KindPing)
			_ = AckPayload(b)
		})
	})
}
