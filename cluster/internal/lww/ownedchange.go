package lww

import "encoding/binary"

// ownedChangeHead is the size of the fixed fields of a formatOwnedChange message. Single writes are most of an owned
// map's traffic, so this format is more compact than formatOwnedParts. The fields, with their sizes in bytes, are:
//
//	1  formatOwnedChange
//	8  the owner's instance
//	8  the stamp of the write
//	8  the sum of the hashes of the owner's entries after the write
//	   the owner's Opening, as a uvarint
//	   2*K, plus 1 for a deletion, as a uvarint
//	K  the key
//	   the value, up to the end
const ownedChangeHead = 1 + 3*8

func ownedChange(c claim, e entry) []byte {
	flagged := 2 * uint64(len(e.Key))
	if e.Deleted {
		flagged++
	}
	b := append(make([]byte, 0, ownedChangeHead+entrySize(e)), formatOwnedChange)
	for _, number := range []uint64{c.Instance, c.stamp, c.sum} {
		b = binary.BigEndian.AppendUint64(b, number)
	}
	b = binary.AppendUvarint(b, c.Opening)
	b = binary.AppendUvarint(b, flagged)
	return append(append(b, e.Key...), e.Value...)
}

func parseOwnedChange(b []byte) (c claim, e entry, ok bool) {
	if len(b) < ownedChangeHead || b[0] != formatOwnedChange {
		return c, e, false
	}
	c.Instance = binary.BigEndian.Uint64(b[1:])
	c.stamp, c.sum = binary.BigEndian.Uint64(b[9:]), binary.BigEndian.Uint64(b[17:])
	c.Opening, b = cutUvarint(b[ownedChangeHead:])
	flagged, b := cutUvarint(b)
	keySize := flagged / 2
	if b == nil || keySize > uint64(min(len(b), MaxKey)) || c.stamp == 0 || c.stamp > maxStamp {
		return c, e, false
	}
	e = entry{Key: b[:keySize], Value: b[keySize:], Stamp: c.stamp, Deleted: flagged%2 == 1}
	return c, e, !e.Deleted || len(e.Value) == 0
}

// Identify includes Owner.Opening in the key, because stamps are not comparable after the owner reopens the map.
func (*Owned) Identify(change []byte) (key string, rank uint64, ok bool) {
	c, e, ok := parseOwnedChange(change)
	if !ok {
		return "", 0, false
	}
	return string(binary.AppendUvarint(nil, c.Opening)) + string(e.Key), e.Stamp, true
}
