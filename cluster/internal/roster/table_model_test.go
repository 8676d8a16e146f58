package roster

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// tableModel is a Table without indexes and counters, which derives everything from one list of records.
type tableModel struct {
	own                   string
	maxMembers, maxLeaves int

	records  []*Record
	replaced map[string][]uint64
	goodbyes map[string]goodbye
	held     map[string]uint64 // the instances that memberlist holds
}

func (m *tableModel) where(matches func(*Record) bool) []*Record {
	return slices.DeleteFunc(slices.Clone(m.records), func(r *Record) bool { return !matches(r) })
}

func (m *tableModel) get(key string) *Record {
	return firstOf(m.where(func(r *Record) bool { return r.Key == key }))
}

func firstOf(records []*Record) *Record {
	if len(records) == 0 {
		return nil
	}
	return records[0]
}

func (m *tableModel) remove(key string) {
	m.records = m.where(func(r *Record) bool { return r.Key != key })
}

func byRank(a, b *Record) int {
	return cmp.Or(cmp.Compare(b.Epoch, a.Epoch), cmp.Compare(b.Instance, a.Instance))
}

// instances returns the records of a name: the live ones and then the departed ones, each with the newest first.
func (m *tableModel) instances(name string) []*Record {
	with := func(isAlive bool) []*Record {
		records := m.where(func(r *Record) bool { return r.Name == name && !r.Observer && r.Alive() == isAlive })
		slices.SortFunc(records, byRank)
		return records
	}
	return append(with(true), with(false)...)
}

func (m *tableModel) current(name string) *Record { return firstOf(m.instances(name)) }

func (m *tableModel) currents(matches func(*Record) bool) []*Record {
	return m.where(func(r *Record) bool { return m.current(r.Name) == r && matches(r) })
}

func (m *tableModel) put(r *Record) {
	m.remove(r.Key)
	m.records = append(m.records, r)
	if !r.Observer {
		m.dropSuperseded(r.Name)
	}
	m.evict(false, m.maxMembers)
	m.evict(true, m.maxLeaves)
}

// dropSuperseded drops the departed instances that are not current, with two exceptions. This node's own instance
// stays. If the current instance is alive, the newest instance that outranks it and has left also stays, unless this
// node's own instance ranks higher.
func (m *tableModel) dropSuperseded(name string) {
	instances := m.instances(name)
	mayKeepOne := instances[0].Alive()
	for _, r := range instances[1:] {
		switch {
		case r.Alive():
		case r.Key == m.own, mayKeepOne && r.Status == Left && byRank(r, instances[0]) < 0:
			mayKeepOne = false
		default:
			m.remove(r.Key)
			if known := m.replaced[name]; !slices.Contains(known, r.Instance) {
				known = append(known, r.Instance)
				m.replaced[name] = known[max(0, len(known)-4):]
			}
		}
	}
}

// evict drops the node that left longest ago, or else the one that failed longest ago, if there are too many names.
func (m *tableModel) evict(isLeaf bool, limit int) {
	if len(m.currents(func(r *Record) bool { return r.Leaf == isLeaf })) <= limit {
		return
	}
	for _, status := range []Status{Left, Failed} {
		departed := m.currents(func(r *Record) bool { return r.Leaf == isLeaf && r.Status == status && r.Key != m.own })
		if len(departed) > 0 {
			m.remove(slices.MinFunc(departed, func(a, b *Record) int { return a.Since.Compare(b.Since) }).Key)
			return
		}
	}
}

func (m *tableModel) former(name string) (former []uint64) {
	instances := m.instances(name)
	if len(instances) == 0 {
		return nil
	}
	former = slices.Clone(m.replaced[name])
	for _, r := range instances {
		former = append(former, r.Instance)
	}
	return slices.DeleteFunc(former, func(instance uint64) bool { return instance == instances[0].Instance })
}

func (m *tableModel) expire(now time.Time, retention map[Status]time.Duration) {
	m.records = m.where(func(r *Record) bool { return r.Alive() || r.Key == m.own || now.Sub(r.Since) <= retention[r.Status] })
	maps.DeleteFunc(m.goodbyes, func(_ string, g goodbye) bool { return now.Sub(g.time) > time.Minute })
	maps.DeleteFunc(m.replaced, func(name string, _ []uint64) bool { return m.current(name) == nil })
}

func (m *tableModel) noteGoodbye(key string) (isFirstOfLiveInstance bool) {
	r := m.get(key)
	if _, isNoted := m.goodbyes[key]; isNoted || r != nil && !r.Alive() {
		return false
	}
	g, limit := goodbye{time: time.Now()}, m.maxMembers/2 // unknown instances cannot take all the space
	if r != nil {
		g.addr, g.leaf, limit = r.Addr, r.Leaf, m.maxMembers
	}
	if g.leaf {
		limit = m.maxLeaves
	}
	similar := slices.DeleteFunc(slices.Collect(maps.Values(m.goodbyes)), func(other goodbye) bool { return other.leaf != g.leaf })
	if len(similar) < limit {
		m.goodbyes[key] = g
	}
	return r != nil
}

// sums are the counters of a Table.
type sums struct {
	live, observers, leaves, fetched, weight, used int
	digest                                         uint64
}

func (m *tableModel) sums() sums {
	s := sums{
		live:      len(m.where((*Record).Alive)),
		observers: len(m.where(func(r *Record) bool { return r.Observer })),
		leaves:    len(m.where(func(r *Record) bool { return r.Alive() && r.Leaf })),
	}
	s.used = max(s.live-s.leaves, len(m.held)+1)
	for _, r := range m.where(func(r *Record) bool { return r.Alive() && !r.Leaf }) {
		s.digest ^= r.Digest()
	}
	for _, r := range m.where(func(r *Record) bool { return r.Key != m.own }) {
		s.fetched += r.Fetched.Len()
		s.weight += r.Fetched.Bytes + 64*r.Fetched.Len()
	}
	return s
}

// facts are the answers of a Table about one instance.
type facts struct {
	record                        *Record
	hasLeft, hasAddress           bool
	mayHold, mayList, mayListLeaf bool
}

func (m *tableModel) factsOf(key string, addr netip.AddrPort, s sums) facts {
	r, isListed := m.get(key), m.current(NameOf(key)) != nil
	g, saidGoodbye := m.goodbyes[key]
	_, isHeld := m.held[key]
	return facts{
		record:      r,
		hasLeft:     saidGoodbye || r != nil && r.Status == Left,
		hasAddress:  g.addr == addr || r != nil && r.Addr == addr,
		mayHold:     isHeld || s.used < m.maxMembers || r.Alive() && len(m.held)+2 <= m.maxMembers,
		mayList:     isListed || s.used < m.maxMembers,
		mayListLeaf: isListed || s.leaves < m.maxLeaves,
	}
}
