package statedir

import (
	"path/filepath"
	"testing"
)

func TestSlotsAreExclusiveAndReusable(t *testing.T) {
	t.Setenv(variable, t.TempDir())
	take := func(want int) Slot {
		s, err := TakeSlot("shop", "worker-*")
		if err != nil || s.Number != want || DataOf(filepath.Join(s.Dir, Identity)) != s.Dir {
			t.Fatalf("want slot %d: %+v, %v", want, s, err)
		}
		return s
	}
	first := take(1)
	defer take(2).Release()
	first.Release()
	take(1).Release()
	if dir := DataOf(ServiceIdentity); dir != "" {
		t.Errorf("got the data directory %s for an identity outside a slot, want none", dir)
	}
}
