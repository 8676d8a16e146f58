package store

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
)

// Every stored value begins with a header: a format version, and a CRC-32C of the value's key and contents. Because
// the checksum covers the key, an intact value under the wrong key is detected too.
const (
	FormatVersion = 1
	HeaderSize    = 5
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func Checksum(key string, content []byte) uint32 {
	return crc32.Update(crc32.Checksum([]byte(key), castagnoli), castagnoli, content)
}

// AddChecksum fills in the header of value, for which the caller has reserved HeaderSize bytes.
func AddChecksum(key string, value []byte) []byte {
	value[0] = FormatVersion
	binary.BigEndian.PutUint32(value[1:], Checksum(key, value[HeaderSize:]))
	return value
}

// VerifyChecksum returns the contents of a value that has a valid header followed by at least minSize bytes.
// Otherwise it returns a *DamagedError that describes the value as what.
func VerifyChecksum(what, key string, value []byte, minSize int) ([]byte, error) {
	return VerifyVersion(FormatVersion, what, key, value, minSize)
}

func VerifyVersion(version byte, what, key string, value []byte, minSize int) ([]byte, error) {
	switch {
	case len(value) < HeaderSize+minSize:
		return nil, &DamagedError{what, fmt.Sprintf("it has %d bytes", len(value))}
	case value[0] != version:
		return nil, &DamagedError{what, fmt.Sprintf("its format version is %d", value[0])}
	case binary.BigEndian.Uint32(value[1:]) != Checksum(key, value[HeaderSize:]):
		return nil, &DamagedError{what, "its checksum is wrong"}
	}
	return value[HeaderSize:], nil
}

func Append64(b []byte, numbers ...uint64) []byte {
	b = slices.Grow(b, 8*len(numbers))
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func BitIf(set bool, bit byte) byte {
	if set {
		return bit
	}
	return 0
}

func SeqKey(seq uint64) []byte { return binary.BigEndian.AppendUint64(nil, seq) }

// RecordOverhead is the approximate size in bytes that bbolt uses for a record in addition to its value.
const RecordOverhead = 32

// Cost returns how many bytes a value of the given size counts toward a quota.
func Cost(size int) int64 { return int64(size) + RecordOverhead }
