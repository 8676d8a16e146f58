package lru

import "testing"

func TestUsedKeySurvivesWhileOthersAreEvicted(t *testing.T) {
	const size = 4
	var m SyncMap[int, int]
	m.Put(0, 7, size)
	for key := 1; key < 100; key++ {
		m.Put(key, key, size)
		if v, ok := m.Get(0, size); !ok || v != 7 {
			t.Fatalf("after %d other keys: got %d, %v; want 7, true", key, v, ok)
		}
		if m.Len() > 2*size {
			t.Fatalf("%d entries, want at most %d", m.Len(), 2*size)
		}
	}
}

func TestPeekDoesNotKeepAKey(t *testing.T) {
	const size = 2
	var m Map[int, int]
	for key := range 2*size + 1 {
		m.Put(key, key, size)
		if _, found := m.Peek(0); found != (key < 2*size) {
			t.Errorf("after key %d: got found=%v for the first key, want the opposite", key, found)
		}
	}
}
