package roster

import "container/heap"

// nameIndex counts a Table's nodes by status, and orders the departed ones for eviction. Leaves and other members have
// separate limits, so that neither can displace the other.
type nameIndex struct {
	entries         map[string]*nameEntry
	listed          map[Status]int // excluding Forgotten records
	members, leaves nameClass
}

type nameClass struct {
	count    int
	departed departures
}

type nameEntry struct {
	current  *Record
	position int // in nameClass.departed, or notQueued
}

const notQueued = -1

func newNameIndex() nameIndex {
	return nameIndex{entries: make(map[string]*nameEntry), listed: make(map[Status]int)}
}

func (x *nameIndex) classOf(r *Record) *nameClass {
	if r.Leaf {
		return &x.leaves
	}
	return &x.members
}

func (x *nameIndex) add(r *Record, mayEvict bool) {
	entry := &nameEntry{current: r, position: notQueued}
	x.entries[r.Name] = entry
	class := x.classOf(r)
	class.count++
	if !r.Forgotten {
		x.listed[r.Status]++
	}
	if mayEvict {
		heap.Push(&class.departed, entry)
	}
}

func (x *nameIndex) remove(name string) {
	entry := x.entries[name]
	if entry == nil {
		return
	}
	delete(x.entries, name)
	class := x.classOf(entry.current)
	class.count--
	if !entry.current.Forgotten {
		x.listed[entry.current.Status]--
	}
	if entry.position != notQueued {
		heap.Remove(&class.departed, entry.position)
	}
}

// departures is a heap of departed nodes in eviction order: left before failed, and oldest first.
type departures []*nameEntry

func (d departures) Len() int { return len(d) }

func (d departures) Less(i, j int) bool {
	a, b := d[i].current, d[j].current
	if a.Status != b.Status {
		return a.Status == Left
	}
	return a.Since.Before(b.Since)
}

func (d departures) Swap(i, j int) {
	d[i], d[j] = d[j], d[i]
	d[i].position = i
	d[j].position = j
}

func (d *departures) Push(value any) {
	entry := value.(*nameEntry)
	entry.position = len(*d)
	*d = append(*d, entry)
}

func (d *departures) Pop() any {
	last := len(*d) - 1
	entry := (*d)[last]
	(*d)[last] = nil
	*d = (*d)[:last]
	return entry
}
