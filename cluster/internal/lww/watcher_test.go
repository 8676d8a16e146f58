package lww

import (
	"fmt"
	"testing"
)

func events(w *Watcher) (all []Event) {
	for event, ok := w.next(); ok; event, ok = w.next() {
		all = append(all, event)
	}
	return all
}

func TestWatcherSeesWhatReadersSee(t *testing.T) {
	forEachKind(t, func(t *testing.T, writer, replica Replica) {
		here, there := writer.Watch("k"), replica.Watch("k")
		want := func(what string, change []byte, count int) {
			t.Helper()
			merge(replica, change)
			if a, b := events(here), events(there); len(a) != count || len(b) != count {
				t.Errorf("%s: got %v and %v, want %d each", what, a, b, count)
			}
		}
		want("the first pass ends", nil, 1)
		want("an unknown key is deleted", must(writer.Delete("key")), 0)
		want("it appears with an empty value", must(set(writer, "key", "")), 1)
		want("the empty value is repeated", must(set(writer, "key", "")), 0)
		want("the empty value is deleted", must(writer.Delete("key")), 1)
		want("it appears with a value", must(set(writer, "key", "a")), 1)
		want("the value is repeated", must(set(writer, "key", "a")), 0)
		want("the value becomes empty", must(set(writer, "key", "")), 1)
		want("a key without the prefix appears", must(set(writer, "other", "a")), 0)
	})
}

func TestStalledWatcherIsBounded(t *testing.T) {
	_, m, _, _ := ownedPair()
	must(set(m, "goes", "1"))
	must(set(m, "stays", "1"))
	w := m.Watch("")
	events(w)
	for i := range 3000 {
		key := fmt.Sprintf("%01000d", i)
		must(set(m, key, ""))
		must(m.Delete(key))
	}
	must(m.Delete("goes"))
	must(set(m, "new", "1"))
	all := events(w)
	if last := fmt.Sprint(all[len(all)-2:]); len(all) > minQueueLimit/1000 || last != "[{goes [] true false} {new [49] false false}]" {
		t.Errorf("got %d events ending with %.100s, want a bounded number ending with the last two changes", len(all), last)
	}
}

func TestWatchersQueueGrowsWithTheMap(t *testing.T) {
	forEachKind(t, func(t *testing.T, m, _ Replica) {
		setKeys := func(count int, value string) {
			for i := range count {
				must(set(m, fmt.Sprintf("%01000d", i), value))
			}
		}
		setKeys(4000, "a")
		w := m.Watch("")
		events(w)
		setKeys(1500, "b")
		if w.base != nil {
			t.Error("the watcher keeps a clone of 4 MB for 1.5 MB of keys")
		}
		setKeys(4000, "c")
		if w.base == nil || len(w.order) > 2000 {
			t.Errorf("the watcher queues %d keys, want a clone beyond half of the map", len(w.order))
		}
		if got := len(events(w)); got != 4000 {
			t.Errorf("got %d events, want one for each of 4000 keys", got)
		}
		if w.order != nil {
			t.Error("the empty queue keeps its memory")
		}
		for i := range 1100 {
			must(m.Delete(fmt.Sprintf("%01000d", i)))
		}
		if w.base == nil {
			t.Error("deletions were queued instead of cloning the map")
		}
	})
}
