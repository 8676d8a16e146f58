package store

import "encoding/binary"

// maxLeafBytes limits the size of a leaf page that readOrphan reads. bbolt does not split a leaf of up to four values,
// and a value has at most about 16 MiB.
const maxLeafBytes = 80 << 20

// orphans calls found for each key and value in the leaf pages that the walk did not reach. These include the leaves
// below a damaged page, but also free pages with outdated contents and arbitrary bytes inside large values. The
// caller must therefore verify each pair. It returns only system errors.
func (p *pages) orphans(found func(k, v []byte)) error {
	for id := uint64(2); id < p.high; id++ {
		if p.seen[id] {
			continue
		}
		leaf, err := p.readOrphan(id)
		if err != nil {
			return err
		}
		eachPair(leaf, true, found)
	}
	return nil
}

// readOrphan returns the leaf that starts at page id, or nil. It ignores the page header, which may be damaged.
func (p *pages) readOrphan(id uint64) ([]byte, error) {
	start := int64(id) * p.pageSize
	available := min(p.size-start, maxLeafBytes)
	head := make([]byte, pageHeader+elementSize)
	if err := p.readAt(head, start); err != nil {
		return nil, err
	}
	count := impliedCount(head, false)
	size := pageHeader + int64(count)*elementSize
	if count == 0 || size > p.pageSize { // bbolt splits a leaf long before its elements fill a page
		return nil, nil
	}
	table := make([]byte, size)
	if err := p.readAt(table, start); err != nil {
		return nil, err
	}
	// In a real leaf the data of each element follows that of the previous one.
	for at := pageHeader; at < len(table); at += elementSize {
		word := func(i int) int64 { return int64(binary.NativeEndian.Uint32(table[at+i:])) }
		if word(0) > leafBucket || int64(at)+word(4) != size || size+word(8)+word(12) > available {
			break
		}
		size += word(8) + word(12)
	}
	leaf := make([]byte, size)
	return leaf, p.readAt(leaf, start)
}

func eachPair(leaf []byte, descend bool, found func(k, v []byte)) {
	count := impliedCount(leaf, false)
	for at := pageHeader; count > 0 && at+elementSize <= len(leaf); at, count = at+elementSize, count-1 {
		switch e, err := parseElement(leaf, at, false); {
		case err != nil:
		case e.flags == 0:
			found(e.key, e.value)
		case descend && len(e.value) > bucketHeader:
			eachPair(e.value[bucketHeader:], false, found)
		}
	}
}
