package roster

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

func testLeaf(name string, status Status) *Record {
	r := testRecord(name, 1, 1, status)
	r.Leaf = true
	return r
}

func TestLeavesAndMembersHaveSeparateLimits(t *testing.T) {
	table := NewTable("", 2)
	table.maxLeaves = 5
	table.Put(testRecord("failed", 1, 1, Failed))
	for i := range table.maxLeaves {
		leaf := testLeaf(fmt.Sprint("leaf", i), Alive)
		if !table.HasCapacityFor(leaf) {
			t.Fatalf("no capacity for %s", leaf.Name)
		}
		table.Put(leaf)
	}
	if table.HasCapacityFor(testLeaf("surplus", Alive)) || !table.HasCapacityFor(testLeaf("leaf0", Alive)) {
		t.Error("a full table must reject new leaves, and accept a restarted one")
	}
	if member := testRecord("member", 1, 1, Alive); !table.HasCapacityFor(member) || !table.MayHold(member.Key) {
		t.Error("leaves have used up the member limit")
	}
	for i := range 20 {
		table.Put(testLeaf(fmt.Sprint("gone", i), Failed))
	}
	if table.Current("failed") == nil || table.Len() != 1+table.maxLeaves {
		t.Errorf("the table has %d records, and the failed member is %v", table.Len(), table.Current("failed"))
	}
}

// TestNameIndexFollowsTheTable compares the index with a recount after random changes.
func TestNameIndexFollowsTheTable(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	statuses := []Status{Alive, Left, Failed}
	table := NewTable("", 6)
	table.maxLeaves = 6
	for range 20000 {
		instance := random.Uint64N(48) + 1
		r := testRecord(fmt.Sprint("n", instance%24), instance, random.Uint64N(3), statuses[random.IntN(3)])
		r.Leaf = random.IntN(2) == 0
		r.Forgotten = !r.Alive() && random.IntN(8) == 0
		r.Since = time.Unix(random.Int64N(1000), 0)
		if random.IntN(3) == 0 {
			table.Remove(r.Key)
		} else {
			table.Put(r)
		}
		listed := make(map[Status]int)
		for r := range table.Listed() {
			listed[r.Status]++
		}
		for _, status := range statuses {
			if table.CountListed(status) != listed[status] {
				t.Fatalf("%d are counted as %s, and %d are listed", table.CountListed(status), status, listed[status])
			}
		}
		if indexed := table.index.members.count + table.index.leaves.count; indexed != len(table.names) {
			t.Fatalf("%d of %d names are indexed", indexed, len(table.names))
		}
		for name := range table.names {
			r := table.Current(name)
			if r.Alive() {
				continue
			}
			first := table.index.classOf(r).departed[0]
			if (departures{table.index.entries[name], first}).Less(0, 1) {
				t.Fatalf("%s would be evicted before %s", first.current.Name, name)
			}
		}
	}
}
