package lww

import (
	"encoding/binary"
	"iter"
	"slices"
)

// formatOwnedParts is followed by a length byte, a bucketSet of that length, and one part for each owner. A part has
// these fields, with their sizes in bytes:
//
//	8  the owner's instance
//	8  the owner's Opening
//	8  the stamp of the owner's latest write known to the sender
//	8  the sum of the hashes of the owner's entries after that write
//	1  1 if the part contains exactly the owner's entries in the bucketSet's buckets; otherwise 0
//	4  L, the size of the entries
//	L  entries in any order
const partHead = 4*8 + 1 + 4

// claim summarizes an owner's state after one of its writes, as the write's stamp and the sum of all entry hashes.
type claim struct {
	Owner
	stamp uint64 // 0 before the first write
	sum   uint64
}

func (c claim) covers(e entry) bool { return isAgeless(e) && e.Stamp <= c.stamp }

type part struct {
	claim
	exact bucketSet // buckets for which list contains exactly the claimed state
	list  []byte
}

func appendOwnedHead(b []byte, buckets bucketSet) []byte {
	return append(append(b, formatOwnedParts, byte(len(buckets))), buckets...)
}

func appendPartHead(b []byte, c claim, exact bool, listSize int) []byte {
	for _, number := range []uint64{c.Instance, c.Opening, c.stamp, c.sum} {
		b = binary.BigEndian.AppendUint64(b, number)
	}
	var flag byte
	if exact {
		flag = 1
	}
	return binary.BigEndian.AppendUint32(append(b, flag), uint32(listSize))
}

func cutPart(b []byte, buckets bucketSet) (p part, rest []byte, ok bool) {
	if len(b) < partHead {
		return p, nil, false
	}
	p.Instance, p.Opening = binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])
	p.stamp, p.sum = binary.BigEndian.Uint64(b[16:]), binary.BigEndian.Uint64(b[24:])
	flag, listSize := b[32], uint64(binary.BigEndian.Uint32(b[33:]))
	b = b[partHead:]
	if flag > 1 || p.stamp == 0 || p.stamp > maxStamp || listSize > uint64(len(b)) {
		return p, nil, false
	}
	if flag == 1 {
		p.exact = buckets
	}
	p.list = b[:listSize]
	return p, b[listSize:], true
}

// parseOwned validates b, which must not be empty, and returns its parts.
func parseOwned(b []byte) (iter.Seq[part], error) {
	if b[0] == formatOwnedChange {
		c, e, ok := parseOwnedChange(b)
		if !ok {
			return nil, errMalformed
		}
		return slices.Values([]part{{claim: c, list: appendEntry(make([]byte, 0, entrySize(e)), e)}}), nil
	}
	if b[0] != formatOwnedParts {
		return nil, errFormat
	}
	if len(b) < 2 || len(b) < 2+int(b[1]) {
		return nil, errMalformed
	}
	buckets, parts := bucketSet(b[2:2+int(b[1])]), b[2+int(b[1]):]
	for unchecked := parts; len(unchecked) > 0; {
		p, rest, ok := cutPart(unchecked, buckets)
		if !ok || checkEntries(p.list, p.covers) != nil {
			return nil, errMalformed
		}
		unchecked = rest
	}
	return func(yield func(part) bool) {
		p, rest, ok := cutPart(parts, buckets)
		for ok && yield(p) {
			p, rest, ok = cutPart(rest, buckets)
		}
	}, nil
}
