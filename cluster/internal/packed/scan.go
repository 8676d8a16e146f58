package packed

import (
	"bytes"
	"iter"
	"math"
	"slices"
)

// From yields the entries starting at key. The table must not be modified during iteration.
func (t *Table) From(key []byte) iter.Seq[Entry] { return t.Since(key, 0) }

// Since is like From, but yields only entries whose Round is at least round. It skips pages that have none.
func (t *Table) Since(key []byte, round uint64) iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		at := t.find(key, 0)
		for _, p := range t.pages[at.page:] {
			for rest := p.records[at.start:]; p.round >= round && len(rest) > 0; {
				var e Entry
				e, rest = cutRecord(rest)
				if e.Round >= round && !yield(e) {
					return
				}
			}
			at.start = 0
		}
	}
}

// Sweep visits the entries with after < Stamp <= upTo, and returns a lower bound on the stamps above upTo. after must
// be at least the previous call's upTo. visit must not modify the table.
func (t *Table) Sweep(after, upTo uint64, visit func(Entry)) (due uint64) {
	due = math.MaxUint64
	for i := range t.pages {
		p := &t.pages[i]
		if p.due <= upTo {
			p.sweep(after, upTo, visit)
		}
		due = min(due, p.due)
	}
	return due
}

func (p *page) sweep(after, upTo uint64, visit func(Entry)) {
	p.due = math.MaxUint64
	for rest := p.records; len(rest) > 0; {
		var e Entry
		e, rest = cutRecord(rest)
		if e.Stamp > upTo {
			p.due = min(p.due, e.Stamp)
		} else if e.Stamp > after {
			visit(e)
		}
	}
}

// Clone returns a copy-on-write table of the entries whose keys start with prefix. It copies 48 bytes per page.
func (t *Table) Clone(prefix []byte) Table {
	if len(t.pages) == 0 {
		return Table{}
	}
	if t.lease != nil {
		t.lease.ended.Store(true)
	}
	first := t.find(prefix, 0)
	last := position{page: len(t.pages) - 1, start: len(t.pages[len(t.pages)-1].records)}
	if key := prefixEnd(prefix); key != nil {
		last = t.find(key, 0)
	}
	pages := slices.Clone(t.pages[first.page : last.page+1])
	end := &pages[len(pages)-1]
	end.records = end.records[:last.start]
	pages[0].records = pages[0].records[first.start:]
	return Table{pages: slices.DeleteFunc(pages, func(p page) bool { return len(p.records) == 0 })}
}

// prefixEnd returns the lowest key that sorts after all keys with the given prefix, or nil if there is none.
func prefixEnd(prefix []byte) []byte {
	for i, b := range slices.Backward(prefix) {
		if b < 0xff {
			return append(bytes.Clone(prefix[:i]), b+1)
		}
	}
	return nil
}

func (t *Table) First() (e Entry) {
	if len(t.pages) > 0 {
		e, _ = cutRecord(t.pages[0].records)
	}
	return e
}

// Pop removes and returns the first entry, which must exist. Reading a clone with Pop releases its pages along the
// way.
func (t *Table) Pop() (e Entry) {
	p := &t.pages[0]
	e, p.records = cutRecord(p.records)
	if len(p.records) == 0 {
		p.records = nil
		t.pages = t.pages[1:]
	}
	return e
}

// All yields a snapshot of the entries. The table may be modified during iteration.
func (t *Table) All() iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		for clone := t.Clone(nil); len(clone.pages) > 0; {
			if !yield(clone.Pop()) {
				return
			}
		}
	}
}
