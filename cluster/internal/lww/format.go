package lww

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"iter"
	"math"
	"math/bits"
)

// Changes, snapshots and diffs start with a format byte. Numbers are big-endian.
const (
	formatPlain       = 1 // entries in any order
	formatAgedChange  = 2 // one entry
	formatAgedCopy    = 3 // the sender's clock in 8 bytes, then entries in any order
	formatOwnedParts  = 4 // see ownedformat.go
	formatOwnedChange = 5 // see ownedchange.go
)

// entryHead is the size of an encoded entry, excluding its TTL, key and value. The fields, with their sizes in bytes,
// are:
//
//	2  K, the length of the key, plus hasTTL in an aged map
//	   the TTL as a uvarint, present only if hasTTL is set
//	K  the key
//	8  the stamp
//	4  V+1, where V is the length of the value; 0 for a deleted key
//	V  the value
const entryHead = 2 + 8 + 4

const (
	hasTTL = 1 << 15
	maxTTL = math.MaxInt64 / 1000 // the longest Duration
)

var (
	errFormat    = errors.New("the data is not a map, or has different options or a newer format")
	errMalformed = errors.New("the data is not a map, or is damaged")
)

func entrySize(e entry) int {
	if e.Stamp == 0 {
		return 0
	}
	ttlSize := (bits.Len64(e.TTL) + 6) / 7
	return entryHead + ttlSize + len(e.Key) + len(e.Value)
}

func appendEntry(b []byte, e entry) []byte { return append(appendUpToValue(b, e), e.Value...) }

func appendUpToValue(b []byte, e entry) []byte {
	if e.TTL == 0 {
		b = binary.BigEndian.AppendUint16(b, uint16(len(e.Key)))
	} else {
		b = binary.BigEndian.AppendUint16(b, uint16(len(e.Key))+hasTTL)
		b = binary.AppendUvarint(b, e.TTL)
	}
	b = append(b, e.Key...)
	b = binary.BigEndian.AppendUint64(b, e.Stamp)
	if e.Deleted {
		return binary.BigEndian.AppendUint32(b, 0)
	}
	return binary.BigEndian.AppendUint32(b, uint32(len(e.Value)+1))
}

// entryHash returns the first 8 bytes of an entry's SHA-256, or 0 for the zero entry.
func entryHash(e entry) uint64 {
	if e.Stamp == 0 {
		return 0
	}
	buffer := make([]byte, 0, 256)
	h := sha256.New()
	h.Write(appendUpToValue(buffer, e))
	h.Write(e.Value)
	return binary.BigEndian.Uint64(h.Sum(buffer))
}

func cutEntry(b []byte) (e entry, rest []byte, ok bool) {
	if len(b) < entryHead {
		return e, nil, false
	}
	keySize, b := int(binary.BigEndian.Uint16(b)), b[2:]
	if keySize >= hasTTL {
		keySize -= hasTTL
		e.TTL, b = cutUvarint(b)
		if e.TTL == 0 || e.TTL > maxTTL {
			return e, nil, false
		}
	}
	if keySize > MaxKey || len(b) < keySize+8+4 {
		return e, nil, false
	}
	e.Key, b = b[:keySize], b[keySize:]
	e.Stamp = binary.BigEndian.Uint64(b)
	length := uint64(binary.BigEndian.Uint32(b[8:]))
	e.Deleted, b = length == 0, b[12:]
	valueSize := max(length, 1) - 1
	if e.Stamp <= e.TTL || e.Stamp > maxStamp || valueSize > uint64(len(b)) {
		return e, nil, false
	}
	e.Value = b[:valueSize]
	return e, b[valueSize:], true
}

// cutUvarint returns 0 and nil if b is malformed.
func cutUvarint(b []byte) (number uint64, rest []byte) {
	number, size := binary.Uvarint(b)
	if size <= 0 {
		return 0, nil
	}
	return number, b[size:]
}

func isAged(e entry) bool { return e.TTL != 0 }

func isAgeless(e entry) bool { return e.TTL == 0 }

func checkEntries(list []byte, isAllowed func(entry) bool) error {
	for len(list) > 0 {
		e, rest, ok := cutEntry(list)
		if !ok || !isAllowed(e) {
			return errMalformed
		}
		list = rest
	}
	return nil
}

func entriesOf(list []byte) iter.Seq[entry] {
	return func(yield func(entry) bool) {
		e, rest, ok := cutEntry(list)
		for ok && yield(e) {
			e, rest, ok = cutEntry(rest)
		}
	}
}

func changeOf(format byte, e entry) []byte {
	return appendEntry(append(make([]byte, 0, 1+entrySize(e)), format), e)
}

// identify returns the key and rank of a change that changeOf encoded. ok is false for a change made by SetDefault,
// because such changes are ordered by value.
func identify(format byte, change []byte) (key string, rank uint64, ok bool) {
	if len(change) == 0 || change[0] != format {
		return "", 0, false
	}
	e, rest, ok := cutEntry(change[1:])
	if !ok || len(rest) > 0 || isAged(e) != (format == formatAgedChange) || e.Stamp == defaultStamp {
		return "", 0, false
	}
	return string(e.Key), writtenAt(e), true
}
