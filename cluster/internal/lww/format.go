package lww

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"iter"
)

// Changes, snapshots and differences begin with a byte for their format. Numbers are big endian.
const (
	formatPlain      = 1 // entries in any order
	formatAgedChange = 2 // an entry
	formatAgedCopy   = 3 // 8 bytes of the sender's clock, and entries in any order
	formatOwned      = 4 // see ownedformat.go
)

// entryHead is the size of an entry without its key and value:
//
//	2  K, the length of the key
//	K  the key
//	8  the stamp
//	4  V+1, where V is the length of the value; 0 for a deleted key
//	V  the value
const entryHead = 2 + 8 + 4

var (
	errFormat    = errors.New("it is not a map, or one with other options or of a later version")
	errMalformed = errors.New("it is not a map, or is damaged")
)

// entrySize returns the length of an entry, or 0 for the zero entry.
func entrySize(e entry) int {
	if e.Stamp == 0 {
		return 0
	}
	return entryHead + len(e.Key) + len(e.Value)
}

func appendEntry(b []byte, e entry) []byte { return append(appendUpToValue(b, e), e.Value...) }

func appendUpToValue(b []byte, e entry) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(e.Key)))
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

// cutEntry splits b behind its first entry, and reports false if that is malformed.
func cutEntry(b []byte) (e entry, rest []byte, ok bool) {
	if len(b) < entryHead {
		return e, nil, false
	}
	keySize := int(binary.BigEndian.Uint16(b))
	if keySize > MaxKey || len(b) < entryHead+keySize {
		return e, nil, false
	}
	e.Key, b = b[2:2+keySize], b[2+keySize:]
	e.Stamp = binary.BigEndian.Uint64(b)
	length := uint64(binary.BigEndian.Uint32(b[8:]))
	e.Deleted, b = length == 0, b[12:]
	valueSize := max(length, 1) - 1
	if e.Stamp == 0 || e.Stamp > maxStamp || valueSize > uint64(len(b)) {
		return e, nil, false
	}
	e.Value = b[:valueSize]
	return e, b[valueSize:], true
}

// checkEntries fails unless list is well-formed entries with stamps up to latest.
func checkEntries(list []byte, latest uint64) error {
	for len(list) > 0 {
		e, rest, ok := cutEntry(list)
		if !ok || e.Stamp > latest {
			return errMalformed
		}
		list = rest
	}
	return nil
}

// entriesOf yields the entries of a checked list.
func entriesOf(list []byte) iter.Seq[entry] {
	return func(yield func(entry) bool) {
		e, rest, ok := cutEntry(list)
		for ok && yield(e) {
			e, rest, ok = cutEntry(rest)
		}
	}
}

// appendWanted appends the entries of v that are wanted. It counts first: a slice that grew would take several times
// the map's memory.
func appendWanted(head []byte, v view, wanted func(entry) bool) []byte {
	size := len(head)
	for e := range v.table.From(nil) {
		if wanted(e) {
			size += entrySize(e)
		}
	}
	b := append(make([]byte, 0, size), head...)
	for e := range v.table.From(nil) {
		if wanted(e) {
			b = appendEntry(b, e)
		}
	}
	return b
}

// changeOf returns the change of a plain or aged map that has one entry.
func changeOf(format byte, e entry) []byte {
	return appendEntry(append(make([]byte, 0, 1+entrySize(e)), format), e)
}

// identify reverses changeOf. Defaults have no rank, since their values decide between them.
func identify(format byte, change []byte) (key string, rank uint64, ok bool) {
	if len(change) == 0 || change[0] != format {
		return "", 0, false
	}
	e, rest, ok := cutEntry(change[1:])
	if !ok || len(rest) > 0 || e.Stamp == defaultStamp {
		return "", 0, false
	}
	return string(e.Key), e.Stamp, true
}
