package packed

import (
	"bytes"
	"cmp"
	"encoding/binary"
)

// Entry is one write of a key. The slices in an entry returned by a Table must not be modified, and are valid until
// that table's next Put or Remove.
type Entry struct {
	Key, Value []byte
	Stamp      uint64 // 0 only in the zero Entry, which means no entry
	TTL        uint64 // if not 0, Stamp is the expiry time, which is TTL after the write
	Deleted    bool

	// These fields are local to one node. Each takes one byte while its value is small.
	Owner uint64 // distinguishes entries with the same key
	Ahead uint64 // how far the write's timestamp was ahead of the local clock on arrival
	Round uint64 // see Table.Since
}

// appendRecord appends a record, which is the encoding of an entry in a page. All numbers except the stamp are
// uvarints:
//
//	the key's length, the body's length, the key
//	the body: 2*Owner + Deleted, Ahead, Round, TTL, Stamp, Value
func appendRecord(b []byte, e Entry) []byte {
	flagged := e.Owner << 1
	if e.Deleted {
		flagged |= 1
	}
	numbers := make([]byte, 0, 4*binary.MaxVarintLen64+8)
	numbers = binary.AppendUvarint(numbers, flagged)
	numbers = binary.AppendUvarint(numbers, e.Ahead)
	numbers = binary.AppendUvarint(numbers, e.Round)
	numbers = binary.AppendUvarint(numbers, e.TTL)
	numbers = binary.LittleEndian.AppendUint64(numbers, e.Stamp)

	b = binary.AppendUvarint(b, uint64(len(e.Key)))
	b = binary.AppendUvarint(b, uint64(len(numbers)+len(e.Value)))
	b = append(b, e.Key...)
	b = append(b, numbers...)
	return append(b, e.Value...)
}

func cutNumber(b []byte) (uint64, []byte) {
	number, size := binary.Uvarint(b)
	return number, b[size:]
}

// measure returns the offsets of the key, the body and the end of the first record in b.
func measure(b []byte) (key, body, end int) {
	if b[0]|b[1] < 0x80 { // fast path for short records, which dominate search time
		return 2, 2 + int(b[0]), 2 + int(b[0]) + int(b[1])
	}
	keySize, rest := cutNumber(b)
	bodySize, rest := cutNumber(rest)
	key = len(b) - len(rest)
	return key, key + int(keySize), key + int(keySize+bodySize)
}

func cutRecord(b []byte) (e Entry, rest []byte) {
	key, body, end := measure(b)
	e.Key = b[key:body:body]
	flagged, fields := cutNumber(b[body:end:end])
	e.Owner, e.Deleted = flagged>>1, flagged&1 == 1
	e.Ahead, fields = cutNumber(fields)
	e.Round, fields = cutNumber(fields)
	e.TTL, fields = cutNumber(fields)
	e.Stamp, e.Value = binary.LittleEndian.Uint64(fields), fields[8:]
	return e, b[end:]
}

func compareRecord(b, key []byte, owner uint64) (order, size int) {
	start, body, end := measure(b)
	if order := bytes.Compare(b[start:body], key); order != 0 {
		return order, end
	}
	flagged, _ := cutNumber(b[body:])
	return cmp.Compare(flagged>>1, owner), end
}
