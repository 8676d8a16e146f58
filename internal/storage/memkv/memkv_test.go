package memkv

import (
	"maps"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func contentsOf(m *Map) map[string]string {
	contents := make(map[string]string)
	for key, value := range m.From(nil) {
		contents[string(key)] = string(value)
	}
	return contents
}

// checkReads compares all reads at key with the model.
func checkReads(t *testing.T, m *Map, model map[string]string, key string) {
	want, exists := model[key]
	if got := m.Get([]byte(key)); string(got) != want || (got != nil) != exists {
		t.Errorf("Get(%q) = %#v, want %q, %t", key, got, want, exists)
	}
	keys := slices.Sorted(maps.Keys(model))
	at, _ := slices.BinarySearch(keys, key)
	if got := m.KeyBefore([]byte(key)); (got == nil) != (at == 0) || at > 0 && string(got) != keys[at-1] {
		t.Errorf("KeyBefore(%q) = %q, which differs from the model", key, got)
	}
	var size int64
	for k, v := range model {
		size += int64(len(k) + len(v) + putOverhead)
	}
	if m.Size() != size {
		t.Errorf("Size() = %d, want %d", m.Size(), size)
	}
	var following []string
	for k := range m.From([]byte(key)) {
		following = append(following, string(k))
	}
	if !slices.Equal(following, keys[at:]) || !maps.Equal(contentsOf(m), model) {
		t.Errorf("From(%q) differs from the model", key)
	}
}

func TestMapAgreesWithModel(t *testing.T) {
	random := testwait.Rand(t.Name())
	text := func() string { return strconv.FormatInt(random.Int64N(1<<random.IntN(14)), 2)[1:] } // may be empty
	m, replica, model := New(), New(), make(map[string]string)
	var readers sync.WaitGroup
	defer readers.Wait()
	for range 200 {
		var changes WriteSet
		for range 50 {
			key, value := []byte(text()), []byte(text())
			if random.IntN(3) == 0 {
				m.Delete(key)
				changes.Delete(key)
				delete(model, string(key))
			} else {
				m.Put(key, value)
				changes.Put(key, value)
				model[string(key)] = string(value)
			}
			clear(key) // the Map must have copies
			clear(value)
		}
		if err := replica.Apply(changes); err != nil {
			t.Fatal(err)
		}
		clear(changes)
		checkReads(t, replica, model, text())

		old, oldModel, key := m, maps.Clone(model), text()
		readers.Go(func() { checkReads(t, old, oldModel, key) })
		m = m.Clone()
	}
}

const goldenWriteSet = "\x01\x03key\x05value\x02\x03old\x01\x01k\x00"

func TestWriteSetFormat(t *testing.T) {
	var w WriteSet
	w.Put([]byte("key"), []byte("value"))
	w.Delete([]byte("old"))
	w.Put([]byte("k"), nil)
	if string(w) != goldenWriteSet {
		t.Errorf("got %q, want %q", w, goldenWriteSet)
	}
	for _, malformed := range []string{"\x01", "\x01\x01k", "\x01\x01k\x02v", "\x03\x01k", "\x02\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"} {
		if New().Apply(WriteSet(malformed)) == nil {
			t.Errorf("%q was accepted", malformed)
		}
	}
}

func FuzzApply(f *testing.F) {
	fuzzing.Add(f, []byte(goldenWriteSet))
	f.Fuzz(func(t *testing.T, input []byte) {
		m := New()
		fuzzing.Allocs(t, len(input), func() { _ = m.Apply(input) })
		var snapshot WriteSet
		for key, value := range m.From(nil) {
			snapshot.Put(key, value)
		}
		restored := New()
		if err := restored.Apply(snapshot); err != nil || len(snapshot) > len(input) || !maps.Equal(contentsOf(restored), contentsOf(m)) {
			t.Errorf("%q was restored from %q: %v", input, snapshot, err)
		}
	})
}
