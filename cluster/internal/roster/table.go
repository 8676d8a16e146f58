package roster

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// goodbyeRetention is how long a graceful leave is remembered. Gossip about the instance does not last that long.
const goodbyeRetention = time.Minute

// MaxWeight limits Table.Weight, the bytes of the services fetched from all nodes. At the limit, Table.reserve drops
// the services of departed nodes, and then rejects new ones.
const MaxWeight = 64 << 20

// MaxLeaves limits both the live leaves and the leaf names in a Table. Leaves do not count against the member limit.
const MaxLeaves = 1 << 16

// Table holds the records of a cluster. For each name, it keeps all live instances and the current one. The current
// instance is the highest-ranked live instance or, if none is alive, the highest-ranked departed one.
//
// Other packages can only read a Table, and must hold the lock of its [Roster] to do so.
type Table struct {
	// These totals are read-only for callers.
	Live      int    // live instances, observers included
	Observers int    // live observers
	Leaves    int    // live leaves, observers included
	Digest    uint64 // XOR of the digests of the live instances that are not leaves
	Fetched   int    // number of services fetched from peers
	Weight    int    // estimated memory use of those services

	// InMemberlist maps the key of each peer that memberlist considers alive to the Stamp of memberlist's copy. The
	// table can disagree with it after a graceful leave, and while liveness checks keep an instance listed.
	InMemberlist map[string]uint64

	own       string // key of this node's instance, which is never dropped
	max       int    // limit on live non-leaf instances, and on their names
	maxLeaves int    // like max, for leaves
	instances map[string]*Record
	gossipers map[string]*Record   // the instances that are neither leaves nor observers
	names     map[string][]*Record // the current instance first; no observers
	replaced  map[string][]uint64  // recent instances that Table.rank has dropped, by name
	index     nameIndex
	goodbyes  map[string]goodbye

	leafGoodbyes int // number of goodbyes that belong to leaves
}

// goodbye records that an instance left gracefully, so that delayed gossip cannot bring it back. It outlives the record
// of an observer or a replaced instance.
type goodbye struct {
	time time.Time
	addr netip.AddrPort
	leaf bool
}

func newTable(own string, maxMembers int) *Table {
	return &Table{
		InMemberlist: make(map[string]uint64),
		own:          own,
		max:          maxMembers,
		maxLeaves:    MaxLeaves,
		instances:    make(map[string]*Record),
		gossipers:    make(map[string]*Record),
		names:        make(map[string][]*Record),
		replaced:     make(map[string][]uint64),
		index:        newNameIndex(),
		goodbyes:     make(map[string]goodbye),
	}
}

func (t *Table) Get(key string) *Record { return t.instances[key] }

func (t *Table) Len() int { return len(t.instances) }

func (t *Table) Current(name string) *Record {
	if records := t.names[name]; len(records) > 0 {
		return records[0]
	}
	return nil
}

// Instances returns the records of name, without observers.
func (t *Table) Instances(name string) []*Record { return slices.Clone(t.names[name]) }

func (t *Table) All() iter.Seq[*Record] { return maps.Values(t.instances) }

// Listed yields the member list: the current record of each name, unless it is Forgotten.
func (t *Table) Listed() iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		for _, records := range t.names {
			if !records[0].Forgotten && !yield(records[0]) {
				return
			}
		}
	}
}

// Gossipers yields the records of Listed that are not leaves. Its cost does not depend on the number of leaves.
func (t *Table) Gossipers() iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		for _, r := range t.gossipers {
			if t.Current(r.Name) == r && !r.Forgotten && !yield(r) {
				return
			}
		}
	}
}

func (t *Table) CountListed(status Status) int { return t.index.listed[status] }

func (t *Table) HasDepartedLeaves() bool { return len(t.index.leaves.departed) > 0 }

func (t *Table) MemberlistHolds(key string) bool {
	_, held := t.InMemberlist[key]
	return held
}

func (t *Table) Gossiping() int { return t.Live - t.Leaves }

// Used returns the number of instances that count against the member limit.
func (t *Table) Used() int { return max(t.Gossiping(), len(t.InMemberlist)+1) }

// MayHold reports whether the member limit allows memberlist to accept the instance.
func (t *Table) MayHold(key string) bool {
	return t.MemberlistHolds(key) || t.Used() < t.max || t.Get(key).Alive() && len(t.InMemberlist)+1 < t.max
}

// MayList reports whether the member limit allows listing an instance that is not in memberlist. A name that is already
// listed is always allowed, so that replayed records cannot block a restart by filling the table.
func (t *Table) MayList(name string) bool { return t.Used() < t.max || t.Current(name) != nil }

func (t *Table) HasCapacityFor(r *Record) bool {
	if r.Leaf {
		return t.Leaves < t.maxLeaves || t.Current(r.Name) != nil
	}
	return t.MayList(r.Name)
}

// put inserts or replaces a record. It returns the name's current record before and after; either may be nil.
func (t *Table) put(r *Record) (before, after *Record) {
	before = t.Current(r.Name)
	t.remove(r.Key)
	t.instances[r.Key] = r
	if !r.Leaf && !r.Observer {
		t.gossipers[r.Key] = r
	}
	t.sum(r, +1)
	if !r.Observer {
		t.names[r.Name] = append(t.names[r.Name], r)
		t.rank(r.Name)
		t.reindex(r.Name)
	}
	t.evict(&t.index.members, t.max)
	t.evict(&t.index.leaves, t.maxLeaves)
	return before, t.Current(r.Name)
}

func (t *Table) remove(key string) {
	r := t.instances[key]
	if r == nil {
		return
	}
	delete(t.instances, key)
	delete(t.gossipers, key)
	t.sum(r, -1)
	if t.names[r.Name] = slices.DeleteFunc(t.names[r.Name], func(o *Record) bool { return o == r }); len(t.names[r.Name]) == 0 {
		delete(t.names, r.Name)
	}
	t.reindex(r.Name)
}

// reindex must be called after each change to the records of name.
func (t *Table) reindex(name string) {
	t.index.remove(name)
	if r := t.Current(name); r != nil {
		t.index.add(r, !r.Alive() && r.Key != t.own)
	}
}

func (t *Table) sum(r *Record, sign int) {
	if r.Alive() {
		t.Live += sign
	}
	if r.Alive() && r.Leaf {
		t.Leaves += sign
	} else if r.Alive() {
		t.Digest ^= r.Digest() // leaves are excluded, because the state exchanges that repair a mismatch do not carry them
	}
	if r.Observer {
		t.Observers += sign
	}
	if r.Key != t.own {
		t.Fetched += sign * r.Fetched.Len()
		t.Weight += sign * r.Fetched.Weight()
	}
}

// rank puts the current instance of name first, and drops those that can never become current.
func (t *Table) rank(name string) {
	records := t.names[name]
	slices.SortFunc(records, func(a, b *Record) int {
		if a.Alive() && !b.Alive() || a.Alive() == b.Alive() && a.Supersedes(b) {
			return -1
		}
		return 1
	})
	last := records[0]
	for _, r := range slices.Clone(records[1:]) {
		// Also keep the newest instance that has left while an older one is listed as alive, since the older one may
		// have crashed undetected.
		if r.Alive() || r.Key == t.own || r.Status == Left && r.Supersedes(records[0]) && last.Alive() {
			last = r
		} else {
			t.remove(r.Key)
			t.noteReplaced(r)
		}
	}
}

const maxReplaced = 4

func (t *Table) noteReplaced(r *Record) {
	if known := t.replaced[r.Name]; !slices.Contains(known, r.Instance) {
		t.replaced[r.Name] = append(known[max(len(known)+1-maxReplaced, 0):], r.Instance)
	}
}

// Former returns the recent instances of name other than the current one, excluding observers.
func (t *Table) Former(name string) []uint64 {
	records := t.names[name]
	if len(records) == 0 {
		return nil
	}
	former := slices.Clone(t.replaced[name])
	for _, r := range records[1:] {
		former = append(former, r.Instance)
	}
	return slices.DeleteFunc(former, func(instance uint64) bool { return instance == records[0].Instance })
}

func (t *Table) evict(class *nameClass, limit int) {
	if class.count > limit && len(class.departed) > 0 {
		t.remove(class.departed[0].current.Key)
	}
}

// expire drops old goodbyes, and left and failed instances older than the given ages. It reports whether it dropped
// any instance.
func (t *Table) expire(now time.Time, left, failed time.Duration) bool {
	before := t.Len()
	for key, g := range t.goodbyes {
		if now.Sub(g.time) <= goodbyeRetention {
			continue
		}
		delete(t.goodbyes, key)
		if g.leaf {
			t.leafGoodbyes--
		}
	}
	for key, r := range t.instances {
		if age := now.Sub(r.Since); key != t.own && (r.Status == Left && age > left || r.Status == Failed && age > failed) {
			t.remove(key)
		}
	}
	maps.DeleteFunc(t.replaced, func(name string, _ []uint64) bool { return t.names[name] == nil })
	return t.Len() < before
}

// noteGoodbye records that an instance has left gracefully. It reports whether the instance is alive in the table and
// was not already recorded as leaving.
func (t *Table) noteGoodbye(key string) bool {
	r := t.instances[key]
	ofMembers := len(t.goodbyes) - t.leafGoodbyes
	switch _, noted := t.goodbyes[key]; {
	case noted:
		return false
	case r == nil && ofMembers < t.max/2: // unknown instances get half of the capacity, and known members the rest
		t.goodbyes[key] = goodbye{time: time.Now()}
	case r.Alive() && !r.Leaf && ofMembers < t.max:
		t.goodbyes[key] = goodbye{time: time.Now(), addr: r.Addr}
	case r.Alive() && r.Leaf && t.leafGoodbyes < t.maxLeaves:
		t.goodbyes[key] = goodbye{time: time.Now(), addr: r.Addr, leaf: true}
		t.leafGoodbyes++
	}
	return r.Alive()
}

func (t *Table) HasLeft(key string) bool {
	_, noted := t.goodbyes[key]
	return noted || t.instances[key] != nil && t.instances[key].Status == Left
}

func (t *Table) HasAddress(key string, addr netip.AddrPort) bool {
	r := t.instances[key]
	return r != nil && r.Addr == addr || t.goodbyes[key].addr == addr
}

// reserve returns an error if adding more bytes to Weight would exceed MaxWeight. If necessary, it first drops the
// fetched services of departed and replaced instances.
func (t *Table) reserve(more int) error {
	for r := range t.All() {
		if t.Weight+more <= MaxWeight {
			break
		}
		if r.Fetched.Bytes > 0 && r.Key != t.own && (!r.Alive() || t.Current(r.Name) != r) {
			without := *r
			without.Fetched = Services{}
			t.put(&without)
		}
	}
	if t.Weight+more > MaxWeight {
		return &codec.LimitError{What: "sum of all members' services", Size: t.Weight + more, Limit: MaxWeight}
	}
	return nil
}
