// Package packed provides Table, which stores a shared map's entries in sorted order with almost no memory overhead.
// A Go map or a tree would take 100 more bytes per entry.
//
// Entries are packed contiguously in pages. A clone shares its table's pages and needs no locking, because the first
// write to a shared page copies it. Later writes modify that copy in place.
package packed

import (
	"bytes"
	"slices"
	"sort"
	"sync/atomic"
)

// pageSize is the maximum size of a page with several entries. A write moves part of one page, and a split moves the
// list of pages.
const pageSize = 2048

// Table is a set of entries, sorted by key and owner. The zero value is empty. It does no locking.
type Table struct {
	pages []page
	lease *lease
}

// A lease marks the pages that a table has created since its last Clone. The table may modify those pages in place. The
// flag is atomic because several readers may clone concurrently.
type lease struct{ ended atomic.Bool }

func (t *Table) currentLease() *lease {
	if t.lease == nil || t.lease.ended.Load() {
		t.lease = new(lease)
	}
	return t.lease
}

type page struct {
	records []byte // never empty
	due     uint64 // lower bound on the stamps that Sweep has not visited yet
	round   uint64 // upper bound on the entries' Round
	lease   *lease
}

// position locates an entry in a table. If start equals end, it is the insertion point of a missing entry.
type position struct{ page, start, end int }

func (t *Table) find(key []byte, owner uint64) position {
	if len(t.pages) == 0 {
		return position{}
	}
	i := sort.Search(len(t.pages)-1, func(i int) bool {
		order, _ := compareRecord(t.pages[i+1].records, key, owner)
		return order > 0
	})
	records, start := t.pages[i].records, 0
	for start < len(records) {
		order, size := compareRecord(records[start:], key, owner)
		if order == 0 {
			return position{i, start, start + size}
		}
		if order > 0 {
			break
		}
		start += size
	}
	return position{i, start, start}
}

func (t *Table) Get(key []byte, owner uint64) Entry {
	at := t.find(key, owner)
	if at.start == at.end {
		return Entry{}
	}
	e, _ := cutRecord(t.pages[at.page].records[at.start:])
	return e
}

// Put stores a copy of e, replacing any entry with the same key and owner.
func (t *Table) Put(e Entry) {
	record := appendRecord(make([]byte, 0, 256), e)
	at := t.find(e.Key, e.Owner)
	if len(t.pages) == 0 {
		t.pages = []page{{due: e.Stamp}}
	}
	p := &t.pages[at.page]
	p.due, p.round = min(p.due, e.Stamp), max(p.round, e.Round)

	if len(p.records)-(at.end-at.start)+len(record) > pageSize {
		t.split(at, slices.Concat(record))
	} else {
		t.splice(at, record)
	}
}

// splice replaces the bytes at a position with record, which may be empty. The result must fit in the page.
func (t *Table) splice(at position, record []byte) {
	p, lease := &t.pages[at.page], t.currentLease()
	before, after := p.records[:at.start], p.records[at.end:]
	size := len(before) + len(record) + len(after)
	shrinks := size < len(p.records)
	fits := size <= cap(p.records) && (!shrinks || size >= cap(p.records)*3/4)
	if p.lease != lease || !fits {
		p.records = append(slices.Grow([]byte(nil), size+t.spare(at, size, len(record))), before...)
		p.lease = lease
	}
	p.records = p.records[:size]
	copy(p.records[at.start+len(record):], after)
	copy(p.records[at.start:], record)
	if shrinks {
		t.tidy(at.page, at.page+1)
	}
}

// spare returns the extra capacity to allocate for a page of the given size, in anticipation of more insertions like
// this one.
func (t *Table) spare(at position, size, recordSize int) int {
	if at.start != at.end {
		return 0
	}
	space := pageSize - size
	isAtEnd := at.page > 0 && at.page == len(t.pages)-1 && at.start+recordSize == size
	if !isAtEnd { // only the last page gets full capacity, so that loading a sorted snapshot does not reallocate it
		space = min(space, size/8)
	}
	return space - space%recordSize
}

func (t *Table) split(at position, record []byte) {
	old := t.pages[at.page].records
	before, after := old[:at.start], old[at.end:]
	switch {
	case len(before) == len(old) || len(after) == len(old): // keep the page intact, since it may be a single large entry
		t.replace(at.page, before, record, after)
	case len(before)+len(record) <= pageSize:
		t.replace(at.page, slices.Concat(before, record), bytes.Clone(after))
	default:
		t.replace(at.page, bytes.Clone(before), record, bytes.Clone(after))
	}
}

func (t *Table) Remove(key []byte, owner uint64) {
	at := t.find(key, owner)
	if at.start == at.end {
		return
	}
	if at.start == 0 { // avoids copying when consecutive entries are removed
		t.replace(at.page, t.pages[at.page].records[at.end:])
		return
	}
	t.splice(at, nil)
}

// replace replaces page i with one page for each non-empty part. The new pages inherit its lease, since a part may
// share the old page's memory.
func (t *Table) replace(i int, parts ...[]byte) {
	pages := make([]page, 0, 3)
	for _, records := range parts {
		if len(records) > 0 {
			pages = append(pages, page{records, t.pages[i].due, t.pages[i].round, t.pages[i].lease})
		}
	}
	if len(pages) == 1 {
		t.pages[i] = pages[0]
	} else {
		t.pages = slices.Replace(t.pages, i, i+1, pages...)
	}
	t.tidy(i, i+len(pages))
}

func (t *Table) tidy(first, end int) {
	t.joinIfSmall(end)
	t.joinIfSmall(first)
	if len(t.pages) < cap(t.pages)/4 {
		t.pages = slices.Concat(t.pages)
	}
}

func (t *Table) joinIfSmall(i int) {
	if i == 0 || i >= len(t.pages) {
		return
	}
	a, b := t.pages[i-1], t.pages[i]
	if len(a.records)+len(b.records) <= pageSize*3/4 {
		t.pages[i-1] = page{slices.Concat(a.records, b.records), min(a.due, b.due), max(a.round, b.round), t.currentLease()}
		t.pages = slices.Delete(t.pages, i, i+1)
	}
}
