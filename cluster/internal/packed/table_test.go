package packed

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func compare(a, b Entry) int {
	return cmp.Or(bytes.Compare(a.Key, b.Key), cmp.Compare(a.Owner, b.Owner))
}

func equal(a, b Entry) bool {
	return compare(a, b) == 0 && bytes.Equal(a.Value, b.Value) && a.Stamp == b.Stamp && a.TTL == b.TTL &&
		a.Deleted == b.Deleted && a.Ahead == b.Ahead && a.Round == b.Round
}

func only(entries []Entry, wanted func(Entry) bool) []Entry {
	return slices.DeleteFunc(slices.Clone(entries), func(e Entry) bool { return !wanted(e) })
}

func TestTableIsLikeASortedSlice(t *testing.T) {
	rnd := testwait.Rand(t.Name())
	anyKey := func(longest int) (key []byte) {
		for range rnd.IntN(longest + 1) {
			key = append(key, "\x00ab\xff"[rnd.IntN(4)])
		}
		return key
	}
	want := func(what string, got, want []Entry) {
		t.Helper()
		if !slices.EqualFunc(got, want, equal) {
			t.Fatalf("%s differs: it has %d entries, want %d", what, len(got), len(want))
		}
	}
	var table, clone Table
	var model, cloned []Entry
	for round := range uint64(200) {
		for range 50 {
			e := Entry{Key: anyKey(4), Owner: rnd.Uint64N(2) * 300, Stamp: round + 1 + rnd.Uint64N(50), Deleted: rnd.IntN(2) == 0, Ahead: rnd.Uint64(), Round: round}
			e.TTL = rnd.Uint64N(1000)
			e.Value = bytes.Repeat([]byte{byte(round)}, rnd.IntN(1<<rnd.IntN(13)))
			i, found := slices.BinarySearchFunc(model, e, compare)
			if got := table.Get(e.Key, e.Owner); found != (got.Stamp != 0) || found && !equal(got, model[i]) {
				t.Fatalf("Get returned %v for %q, which differs from the model", got, e.Key)
			}
			if found {
				model = slices.Delete(model, i, i+1)
			}
			if rnd.Uint64N(150) < round { // the table grows, and then shrinks
				table.Remove(e.Key, e.Owner)
			} else {
				table.Put(e)
				model = slices.Insert(model, i, e)
			}
		}
		want("the table", slices.Collect(table.All()), model)
		want("the last round's clone", slices.Collect(clone.All()), cloned)
		prefix := anyKey(2)
		clone, cloned = table.Clone(prefix), only(model, func(e Entry) bool { return bytes.HasPrefix(e.Key, prefix) })
		want("the round", slices.Collect(table.Since(nil, round)), only(model, func(e Entry) bool { return e.Round == round }))
		var swept []Entry
		table.Sweep(round, round+1, func(e Entry) { swept = append(swept, e) })
		want("the sweep", swept, only(model, func(e Entry) bool { return e.Stamp == round+1 }))
	}
}

func TestCloneAndTableAreIndependent(t *testing.T) {
	var table Table
	for i := range 500 {
		key := fmt.Appendf(nil, "%04d", i)
		clone := table.Clone(nil)
		table.Put(Entry{Key: key, Stamp: 1})
		clone.Put(Entry{Key: key, Stamp: 2})
		if table.Get(key, 0).Stamp != 1 {
			t.Fatalf("the clone has overwritten %s", key)
		}
	}
}

func TestOnlyTheFirstWriteAfterACloneCopiesItsPage(t *testing.T) {
	var table Table
	put := func(value string) *byte {
		table.Put(Entry{Value: []byte(value), Stamp: 1})
		return &table.First().Value[0]
	}
	put("1")
	clone := table.Clone(nil)
	if put("2") != put("3") {
		t.Error("the page was copied again")
	}
	if value := clone.First().Value; string(value) != "1" {
		t.Errorf("the clone has %q, want 1", value)
	}
}
