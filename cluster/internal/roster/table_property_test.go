package roster

import (
	"iter"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"pgregory.net/rapid"
)

// instanceNames holds the name of each instance, numbered from 1. Instance 1 is this node's own.
var instanceNames = []string{"a", "a", "b", "b", "b", "b", "b", "b", "c", "d", "e", "f"}

var (
	anyInstance = rapid.Uint64Range(1, uint64(len(instanceNames)))
	anyStatus   = rapid.SampledFrom([]Status{Alive, Left, Failed})
	anyKey      = rapid.Map(anyInstance, func(instance uint64) string { return Key(instanceNames[instance-1], instance) })
)

// tableMachine applies each action to a Table and to its model.
type tableMachine struct {
	table *Table
	model tableModel
	puts  time.Duration // makes the times of all records distinct
}

func (m *tableMachine) put(t *rapid.T) {
	for _, instance := range rapid.SliceOfN(anyInstance, 1, 3).Draw(t, "instances") {
		r := testRecord(instanceNames[instance-1], instance, rapid.Uint64Range(1, 2).Draw(t, "epoch"), anyStatus.Draw(t, "status"))
		role := rapid.SampledFrom([]string{"member", "leaf", "member", "leaf", "observer", "leaf observer"}).Draw(t, "role")
		r.Leaf, r.Observer = strings.Contains(role, "leaf"), strings.Contains(role, "observer")
		r.Forgotten = !r.Alive() && rapid.Bool().Draw(t, "forgotten")
		m.puts++
		r.Since = time.Now().Add(m.puts - rapid.SampledFrom([]time.Duration{0, time.Minute, time.Hour}).Draw(t, "age"))
		if rapid.Bool().Draw(t, "hasServices") {
			r.Fetched = servicesOf(1, wirefmt.Service{Name: "x", Endpoint: ":1"}, wirefmt.Service{Name: "y", Endpoint: ":2"})
		}
		wantBefore := m.model.current(r.Name)
		m.model.put(r)
		if before, after := m.table.put(r); before != wantBefore || after != m.model.current(r.Name) {
			t.Fatalf("Put returned %v and %v, want %v and %v", before, after, wantBefore, m.model.current(r.Name))
		}
	}
}

func (m *tableMachine) remove(t *rapid.T) {
	key := anyKey.Draw(t, "key")
	m.table.remove(key)
	m.model.remove(key)
}

func (m *tableMachine) expire(t *rapid.T) {
	time.Sleep(rapid.SampledFrom([]time.Duration{0, time.Minute}).Draw(t, "pause"))
	retention := map[Status]time.Duration{Left: 2 * time.Minute, Failed: time.Hour}
	if len(m.model.records) > 0 && rapid.Bool().Draw(t, "isExact") {
		r := m.model.records[0]
		retention[r.Status] = time.Since(r.Since)
	}
	before := len(m.model.records)
	m.model.expire(time.Now(), retention)
	if got, want := m.table.expire(time.Now(), retention[Left], retention[Failed]), len(m.model.records) < before; got != want {
		t.Fatalf("expire returned %v, want %v", got, want)
	}
}

func (m *tableMachine) noteGoodbye(t *rapid.T) {
	for _, key := range rapid.SliceOfN(anyKey, 1, 4).Draw(t, "keys") {
		if got, want := m.table.noteGoodbye(key), m.model.noteGoodbye(key); got != want {
			t.Fatalf("noteGoodbye(%s) = %v, want %v", key, got, want)
		}
	}
}

func (m *tableMachine) changeMemberlist(t *rapid.T) {
	clear(m.table.InMemberlist) // the model shares the map
	for _, key := range rapid.SliceOfN(anyKey, 0, 3).Draw(t, "keys") {
		m.table.InMemberlist[key] = 1
	}
}

func wantRecords(t *rapid.T, what string, got iter.Seq[*Record], want []*Record) {
	byKey := func(a, b *Record) int { return strings.Compare(a.Key, b.Key) }
	if got, want := slices.SortedFunc(got, byKey), slices.SortedFunc(slices.Values(want), byKey); !slices.Equal(got, want) {
		t.Fatalf("%s: got %v, want %v", what, keysOf(got), keysOf(want))
	}
	for range got {
		break // an iterator that continues would panic
	}
}

func keysOf(records []*Record) (keys []string) {
	for _, r := range records {
		keys = append(keys, r.Key)
	}
	return keys
}

func (m *tableMachine) checkLists(t *rapid.T) {
	table, model := m.table, &m.model
	listed := model.currents(func(r *Record) bool { return !r.Forgotten })
	among := func(matches func(*Record) bool) []*Record {
		return slices.DeleteFunc(slices.Clone(listed), func(r *Record) bool { return !matches(r) })
	}
	wantRecords(t, "All", table.All(), model.records)
	wantRecords(t, "Listed", table.Listed(), listed)
	wantRecords(t, "Gossipers", table.Gossipers(), among(func(r *Record) bool { return !r.Leaf }))
	for _, status := range []Status{Alive, Left, Failed} {
		if got, want := table.CountListed(status), len(among(func(r *Record) bool { return r.Status == status })); got != want {
			t.Fatalf("CountListed(%s) = %d, want %d", status, got, want)
		}
	}
	departedLeaves := model.currents(func(r *Record) bool { return r.Leaf && !r.Alive() && r.Key != model.own })
	if got, want := table.HasDepartedLeaves(), len(departedLeaves) > 0; got != want {
		t.Fatalf("HasDepartedLeaves() = %v, want %v", got, want)
	}
	for _, name := range slices.Compact(slices.Clone(instanceNames)) {
		if got, want := table.Instances(name), model.instances(name); !slices.Equal(got, want) {
			t.Fatalf("Instances(%s) = %v, want %v", name, keysOf(got), keysOf(want))
		}
		if got, want := table.Former(name), model.former(name); !slices.Equal(got, want) {
			t.Fatalf("Former(%s) = %v, want %v", name, got, want)
		}
	}
}

func (m *tableMachine) check(t *rapid.T) {
	m.checkLists(t)
	table, want := m.table, m.model.sums()
	if got := (sums{table.Live, table.Observers, table.Leaves, table.Fetched, table.Weight, table.Used(), table.Digest}); got != want {
		t.Fatalf("got the sums %+v, want %+v", got, want)
	}
	for i, name := range instanceNames {
		member := testRecord(name, uint64(i+1), 1, Alive)
		leaf := &Record{Name: name, Leaf: true}
		got := facts{
			record: table.Get(member.Key), hasLeft: table.HasLeft(member.Key), hasAddress: table.HasAddress(member.Key, member.Addr),
			mayHold: table.MayHold(member.Key), mayList: table.HasCapacityFor(member), mayListLeaf: table.HasCapacityFor(leaf),
		}
		if want := m.model.factsOf(member.Key, member.Addr, want); got != want {
			t.Fatalf("%s: got %+v, want %+v", member.Key, got, want)
		}
	}
}

func TestTableRanksLimitsAndExpiresInstances(t *testing.T) {
	property.Check(t, 200, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			table := newTable(Key("a", 1), rapid.IntRange(1, 5).Draw(t, "maxMembers"))
			table.maxLeaves = rapid.IntRange(1, 3).Draw(t, "maxLeaves")
			m := &tableMachine{table: table, model: tableModel{
				own: table.own, maxMembers: table.max, maxLeaves: table.maxLeaves, held: table.InMemberlist,
				replaced: make(map[string][]uint64), goodbyes: make(map[string]goodbye),
			}}
			t.Repeat(map[string]func(*rapid.T){
				"add": m.put, "replace": m.put, "remove": m.remove, "expire": m.expire, "goodbye": m.noteGoodbye,
				"memberlist": m.changeMemberlist, "": m.check,
			})
		})
	})
}
