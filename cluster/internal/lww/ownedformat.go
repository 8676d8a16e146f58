package lww

import (
	"encoding/binary"
	"iter"
)

// After formatOwned follow a byte with the length of a bucketSet, that set, and a part for each owner:
//
//	8  the owner's instance
//	8  its opening
//	8  the stamp of its last write that the sender knows of
//	8  the sum of the hashes of its entries after that write
//	1  1 if the part is exact: it has just those of these entries that are in the set's buckets; otherwise 0
//	1  N
//	4  L
//	N  the owner's name
//	L  entries in any order
const partHead = 4*8 + 1 + 1 + 4

// claim describes the state of an owner after one of its writes.
type claim struct {
	Owner
	stamp uint64 // 0 before the first write
	sum   uint64
}

// covers reports whether the owner can have written e by the time of the claim.
func (c claim) covers(e entry) bool { return isAgeless(e) && e.Stamp <= c.stamp }

// part is some entries of one owner.
type part struct {
	claim
	exact bucketSet // in these buckets, list is the claimed state
	list  []byte
}

func appendOwnedHead(b []byte, buckets bucketSet) []byte {
	return append(append(b, formatOwned, byte(len(buckets))), buckets...)
}

// appendPartHead appends a part without its entries.
func appendPartHead(b []byte, c claim, exact bool, listSize int) []byte {
	for _, number := range []uint64{c.Instance, c.Opening, c.stamp, c.sum} {
		b = binary.BigEndian.AppendUint64(b, number)
	}
	var flag byte
	if exact {
		flag = 1
	}
	b = append(b, flag, byte(len(c.Name)))
	b = binary.BigEndian.AppendUint32(b, uint32(listSize))
	return append(b, c.Name...)
}

// cutPart splits b behind its first part, and reports false if its head is malformed.
func cutPart(b []byte, buckets bucketSet) (p part, rest []byte, ok bool) {
	if len(b) < partHead {
		return p, nil, false
	}
	p.Instance, p.Opening = binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])
	p.stamp, p.sum = binary.BigEndian.Uint64(b[16:]), binary.BigEndian.Uint64(b[24:])
	flag, nameSize, listSize := b[32], uint64(b[33]), uint64(binary.BigEndian.Uint32(b[34:]))
	b = b[partHead:]
	if flag > 1 || p.stamp == 0 || p.stamp > maxStamp || nameSize+listSize > uint64(len(b)) {
		return p, nil, false
	}
	if flag == 1 {
		p.exact = buckets
	}
	p.Name, b = string(b[:nameSize]), b[nameSize:]
	p.list = b[:listSize]
	return p, b[listSize:], true
}

// parseOwned returns the parts in b, which is not empty, if all are well formed.
func parseOwned(b []byte) (iter.Seq[part], error) {
	if b[0] != formatOwned {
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

// ownedChange returns the change for the write that has led to a claim.
func ownedChange(c claim, e entry) []byte {
	b := appendOwnedHead(make([]byte, 0, 2+partHead+len(c.Name)+entrySize(e)), nil)
	return appendEntry(appendPartHead(b, c, false, entrySize(e)), e)
}

// Identify implements Replica. The key includes the opening, since the stamps of two openings have no order.
func (*Owned) Identify(change []byte) (key string, rank uint64, ok bool) {
	if len(change) < 2 || change[0] != formatOwned || change[1] != 0 {
		return "", 0, false
	}
	p, rest, ok := cutPart(change[2:], nil)
	if !ok || len(rest) > 0 {
		return "", 0, false
	}
	e, rest, ok := cutEntry(p.list)
	if !ok || len(rest) > 0 || e.Stamp != p.stamp {
		return "", 0, false
	}
	return string(binary.AppendUvarint(nil, p.Opening)) + string(e.Key), e.Stamp, true
}
