package store

import (
	"bytes"
	"encoding/binary"
	"hash/fnv"
	"io"
	"os"
)

// bbolt trusts its file. If the file is damaged, bbolt overwrites pages that are in use, or panics, sometimes in
// internal goroutines where the panic cannot be recovered. This code therefore reads the file first, and validates
// every field. The layout has been stable across bbolt versions; see its package internal/common.
//
// Numbers are in native byte order, and sizes below are in bytes.
//   - A page starts with its ID (8), kind (2), element count (2) and number of overflow pages (4).
//   - A branch element has a position (4), a key size (4) and a child page (8).
//   - A leaf element has flags (4), a position (4), a key size (4) and a value size (4).
//   - A position is relative to its element.
//   - A bucket's value has its root page (8) and its sequence (8). If the root page is 0, an inline leaf with ID 0
//     follows.
const (
	pageHeader   = 16
	elementSize  = 16
	bucketHeader = 16
	pageBranch   = 1
	pageLeaf     = 2
	leafBucket   = 1
	maxDepth     = 64
	maxKeySize   = 32768

	metaSize    = 64 // includes the 8-byte checksum at the end
	metaMagic   = 0xED0CDAED
	metaVersion = 2
	maxPageSize = 16 << 20
)

type pages struct {
	file     *os.File
	size     int64
	pageSize int64
	root     uint64
	high     uint64 // pages with this or a higher ID are not in use
	txid     uint64
	seen     []bool // pages that have been read, by ID

	// pair is called for each key and value, and with a nil value for each bucket before its contents. path holds the
	// names of the enclosing buckets. pair must not retain its arguments.
	pair func(path [][]byte, k, v []byte, sequence uint64) error
	// damaged is called for each fault. If it returns nil, the walk skips the damaged part and continues.
	damaged func(err error) error
	// orphan, if set, is called by walk for each pair in an unreachable page.
	orphan func(k, v []byte)
}

func (p *pages) walk(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := p.walkFile(file); err != nil || p.orphan == nil {
		return err
	}
	return p.orphans(p.orphan)
}

func (p *pages) walkFile(file *os.File) error {
	if err := p.begin(file); err != nil {
		if p.pageSize == 0 || !isDamage(err) || p.damaged(err) != nil {
			return err
		}
		p.high = min(p.high, uint64(p.size/p.pageSize)) // the file is truncated
	}
	p.seen = make([]bool, p.high)
	return p.page(nil, p.root, nil, nil, 0)
}

// readAt treats a file that ends too early as damaged. Any other error is a system error, which does not imply damage.
func (p *pages) readAt(b []byte, offset int64) error {
	_, err := p.file.ReadAt(b, offset)
	if err == io.EOF {
		return brokenStructure("it ends before byte %d", offset+int64(len(b)))
	}
	return err
}

func (p *pages) begin(file *os.File) error {
	info, err := file.Stat()
	if err != nil {
		return err
	}
	p.file, p.size = file, info.Size()
	err = p.meta(0)
	// The second meta page is one page size into the file. If the first is damaged, try every page size.
	for size := int64(1024); err == nil && size <= maxPageSize && size < p.size; size *= 2 {
		if p.pageSize == 0 || p.pageSize == size {
			err = p.meta(size)
		}
	}
	switch {
	case err != nil:
		return err
	case p.pageSize == 0:
		return brokenStructure("neither of the first two pages is valid")
	case p.high < 2 || p.high > uint64(p.size/p.pageSize):
		return brokenStructure("it has %d pages in %d bytes", p.high, p.size)
	}
	return nil
}

// meta adopts the meta page at offset if it is valid and newer than the current one. It returns only system errors.
func (p *pages) meta(offset int64) error {
	b := make([]byte, pageHeader+metaSize)
	if err := p.readAt(b, offset); isDamage(err) {
		return nil
	} else if err != nil {
		return err
	}
	b = b[pageHeader:]
	word := func(i int) uint64 { return binary.NativeEndian.Uint64(b[i:]) }
	size := int64(binary.NativeEndian.Uint32(b[8:]))
	sum := fnv.New64a()
	sum.Write(b[:metaSize-8])
	if binary.NativeEndian.Uint32(b) != metaMagic || binary.NativeEndian.Uint32(b[4:]) != metaVersion ||
		sum.Sum64() != word(metaSize-8) || size < 1024 || size > maxPageSize || offset != 0 && offset != size {
		return nil
	}
	if txid := word(48); p.pageSize == 0 || txid > p.txid {
		p.pageSize, p.root, p.high, p.txid = size, word(16), word(40), txid
	}
	return nil
}

// page reads a page and its subtree. Its keys must be in the range [low, high), where nil means unbounded.
func (p *pages) page(path [][]byte, id uint64, low, high []byte, depth int) error {
	if depth > maxDepth {
		return p.damaged(brokenStructure("page %d is too deep", id))
	}
	b, err := p.read(id)
	if isDamage(err) {
		return p.damaged(err)
	} else if err != nil {
		return err
	}
	return p.elements(path, id, b, low, high, depth)
}

func (p *pages) read(id uint64) ([]byte, error) {
	if id < 2 || id >= p.high {
		return nil, brokenStructure("there is no page %d", id)
	}
	head := make([]byte, pageHeader)
	if err := p.readAt(head, int64(id)*p.pageSize); err != nil {
		return nil, err
	}
	last := id + uint64(binary.NativeEndian.Uint32(head[12:]))
	if binary.NativeEndian.Uint64(head) != id || last >= p.high {
		return nil, brokenStructure("page %d claims to be page %d and to end at %d", id, binary.NativeEndian.Uint64(head), last)
	}
	for n := id; n <= last; n++ {
		if p.seen[n] {
			return nil, brokenStructure("page %d is referenced twice", n)
		}
	}
	for n := id; n <= last; n++ {
		p.seen[n] = true
	}
	b := make([]byte, int64(last-id+1)*p.pageSize)
	return b, p.readAt(b, int64(id)*p.pageSize)
}

func (p *pages) elements(path [][]byte, id uint64, b, low, high []byte, depth int) error {
	kind, count := binary.NativeEndian.Uint16(b[8:]), int(binary.NativeEndian.Uint16(b[10:]))
	branch := kind == pageBranch
	if !branch && kind != pageLeaf {
		p.seen[id] = false // let the search for orphans try this page as a leaf
		return p.damaged(brokenStructure("page %d is of kind %#x", id, kind))
	}
	// A wrong count would silently hide the last elements. Check it against the offset of the first key, which directly
	// follows the elements.
	if implied := impliedCount(b, branch); implied != count {
		if err := p.damaged(brokenStructure("page %d has %d elements, but space for %d", id, count, implied)); err != nil {
			return err
		}
		if pageHeader+implied*elementSize <= len(b) && isPacked(b, implied, branch) {
			count = implied
		}
	}
	if branch && count == 0 || pageHeader+count*elementSize > len(b) {
		return p.damaged(brokenStructure("page %d has %d elements", id, count))
	}
	var all []element
	last := low
	for i := range count {
		e, err := parseElement(b, pageHeader+i*elementSize, branch)
		tooLow := last != nil && bytes.Compare(e.key, last) < 0 || i > 0 && bytes.Equal(e.key, last)
		tooHigh := high != nil && bytes.Compare(e.key, high) >= 0
		if err == nil && (tooLow || tooHigh) {
			err = brokenStructure("key %.64x is out of order", e.key)
		}
		if err == nil {
			last = e.key
		} else if err := p.damaged(err); err != nil {
			return err
		}
		if e.key != nil { // an element that is out of order may still be intact
			all = append(all, e)
		}
	}
	for i, e := range all {
		if branch {
			above := high
			if i+1 < len(all) {
				above = all[i+1].key
			}
			if err := p.page(path, e.page, e.key, above, depth+1); err != nil {
				return err
			}
			continue
		}
		if err := p.leaf(path, id, e, depth); err != nil {
			return err
		}
	}
	return nil
}

func (p *pages) leaf(path [][]byte, id uint64, e element, depth int) error {
	if e.flags == 0 {
		return p.pair(path, e.key, e.value, 0)
	}
	if e.flags != leafBucket || len(e.value) < bucketHeader {
		return p.damaged(brokenStructure("key %.64x of page %d has flags %#x and %d bytes", e.key, id, e.flags, len(e.value)))
	}
	if err := p.pair(path, e.key, nil, binary.NativeEndian.Uint64(e.value[8:])); err != nil {
		return err
	}
	inner := append(path[:len(path):len(path)], e.key)
	if root := binary.NativeEndian.Uint64(e.value); root != 0 {
		return p.page(inner, root, nil, nil, depth+1)
	}
	page := e.value[bucketHeader:]
	if len(page) < pageHeader || depth >= maxDepth || binary.NativeEndian.Uint64(page) != 0 ||
		binary.NativeEndian.Uint16(page[8:]) != pageLeaf || binary.NativeEndian.Uint32(page[12:]) != 0 {
		return p.damaged(brokenStructure("bucket %.64x in page %d has no leaf", e.key, id))
	}
	return p.elements(inner, id, page, nil, nil, depth+1)
}

// impliedCount returns the number of elements that fit before the first key of a page.
func impliedCount(b []byte, branch bool) int {
	if len(b) < pageHeader+elementSize {
		return 0
	}
	at := pageHeader + 4
	if branch {
		at = pageHeader
	}
	return int(binary.NativeEndian.Uint32(b[at:]) / elementSize)
}

// isPacked reports whether the data of the first count elements of a page follows them without a gap.
func isPacked(b []byte, count int, branch bool) bool {
	next := pageHeader + count*elementSize
	for i := range count {
		e, err := parseElement(b, pageHeader+i*elementSize, branch)
		if err != nil || e.start != next {
			return false
		}
		next += len(e.key) + len(e.value)
	}
	return count > 0
}

type element struct {
	key   []byte // nil if the key lies outside the page
	value []byte // non-nil in a leaf
	start int    // offset of the key in its page
	flags uint32
	page  uint64
}

func parseElement(b []byte, at int, branch bool) (element, error) {
	word := func(i int) uint64 { return uint64(binary.NativeEndian.Uint32(b[at+i:])) }
	e := element{flags: uint32(word(0))}
	pos, keySize, valueSize := word(4), word(8), word(12)
	if branch {
		e.flags, pos, keySize, valueSize = 0, word(0), word(4), 0
		e.page = binary.NativeEndian.Uint64(b[at+8:])
	}
	key := uint64(at) + pos
	value := key + keySize
	if keySize == 0 || keySize > maxKeySize || value+valueSize > uint64(len(b)) {
		return element{}, brokenStructure("a key of %d bytes with a value of %d at %d", keySize, valueSize, key)
	}
	e.start = int(key)
	e.key = b[key:value:value]
	e.value = b[value : value+valueSize : value+valueSize]
	return e, nil
}
