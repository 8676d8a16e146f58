package lww

import (
	"fmt"
	"strings"
	"testing"
)

// ownedPair returns two replicas. The reader lists the writer while *listed is true.
func ownedPair() (c *clock, writer, reader *Owned, listed *bool) {
	c, listed = newClock(), new(true)
	roster := func(uint64) (string, bool) { return "peer", *listed }
	return c, NewOwned(c.config(0), owner(1), roster), NewOwned(c.config(0), owner(2), roster), listed
}

func TestChangesWaitForTheirOwner(t *testing.T) {
	for _, size := range []int{1, maxWaiting} {
		_, writer, reader, listed := ownedPair()
		*listed = false
		merge(reader, must(set(writer, "a", "1")), must(set(writer, "b", strings.Repeat("x", size))))
		wantValues(t, reader, "")
		*listed = true
		needs := reader.Maintain()
		if fits := size == 1; !needs.Forgotten || needs.Fetch == fits || (reader.Len() == 2) != fits || reader.waiting != 0 {
			t.Errorf("value of %d bytes: got %d keys and needs %+v, want 2 keys if the changes fit and a fetch otherwise", size, reader.Len(), needs)
		}
	}
}

func TestOwnerThatReturnsIsFetched(t *testing.T) {
	_, writer, reader, listed := ownedPair()
	change := must(set(writer, "deleted", "1"))
	stale := writer.Snapshot()
	merge(reader, change, must(writer.Delete("deleted")))
	*listed = false
	reader.Maintain()
	*listed = true
	if !reader.Maintain().Fetch {
		t.Error("Maintain did not request a fetch")
	}
	merge(reader, change, stale)
	wantValues(t, reader, "")
}

func TestTombstonesAfterALostChangeAreBounded(t *testing.T) {
	_, writer, reader, _ := ownedPair()
	must(set(writer, "lost", "1"))
	var sets [][]byte
	for i := range 3000 {
		key := fmt.Sprintf("%01000d", i)
		sets = append(sets, must(set(writer, key, "")))
		merge(reader, must(writer.Delete(key)))
	}
	merge(reader, sets...)
	wantValues(t, reader, "")
	s := reader.sections[1]
	if s.tombstoneBytes > maxTombstoneBytes || !reader.Maintain().Fetch {
		t.Errorf("got %d bytes of tombstones and needs %+v, want at most maxTombstoneBytes and a fetch", s.tombstoneBytes, reader.Maintain())
	}
	repair(reader, writer)
	wantValues(t, reader, "lost:1")
	if s.tombstones != nil || s.tombstoneBytes != 0 || reader.Maintain().Fetch {
		t.Errorf("got %d tombstones after the repair, want none and no fetch", len(s.tombstones))
	}
}

func TestDeadOwnersLeaveNothing(t *testing.T) {
	c, _, reader, listed := ownedPair()
	for i := range uint64(2 * maxUnlisted) {
		*listed = i%2 == 0
		merge(reader, must(set(kinds["owned"](c.config(0), 10+i), fmt.Sprint(i), "v")))
	}
	reader.Maintain()
	if reader.Size() != 0 || reader.Summary() != nil {
		t.Errorf("got size %d, want 0", reader.Size())
	}
	for _, most := range []int{1 + 2*maxUnlisted, 1} {
		c.advance(absentTime)
		reader.Maintain()
		if len(reader.sections) > most || reader.waiting != 0 {
			t.Errorf("got %d sections and %d waiting bytes, want at most %d and 0", len(reader.sections), reader.waiting, most)
		}
	}
}

// The repair leaves the reader incomplete, so its checksum does not match and the floor is not raised.
func TestKeyThatARepairDeletesStaysDeleted(t *testing.T) {
	_, writer, reader, _ := ownedPair()
	must(set(writer, "lost", "1"))
	change := must(set(writer, "deleted", "1"))
	must(writer.Delete("deleted"))
	answer := writer.Snapshot()
	must(set(writer, "lost too", "1"))
	merge(reader, change, must(set(writer, "last", "1")), answer, change)
	wantValues(t, reader, "last:1 lost:1")
}

func TestKeyThatAnUnlistedOwnerDeletesStaysDeleted(t *testing.T) {
	_, writer, reader, listed := ownedPair()
	merge(reader, must(set(writer, "kept", "1")), must(set(writer, "deleted", "1")))
	stale := writer.Snapshot()
	*listed = false
	reader.Maintain()
	merge(reader, must(writer.Delete("deleted")))
	*listed = true
	merge(reader, stale)
	wantValues(t, reader, "")
	repair(reader, writer)
	wantValues(t, reader, "kept:1")
}

func TestOverwrittenValueDoesNotReturnWithItsOwner(t *testing.T) {
	_, writer, reader, listed := ownedPair()
	must(set(writer, "lost", "1"))
	old := must(set(writer, "k", "1"))
	merge(reader, old, must(set(writer, "k", "2")))
	*listed = false
	reader.Maintain()
	*listed = true
	merge(reader, old)
	wantValues(t, reader, "")
}

func TestMalformedOwnedChangeIsRejected(t *testing.T) {
	_, writer, reader, _ := ownedPair()
	merge(reader, must(set(writer, "key", "v")), must(set(writer, "", "")))
	deletion := must(writer.Delete("key"))
	longer := append(deletion, 'v')
	for size := 1; size <= len(longer); size++ {
		if size != len(deletion) && reader.Merge(longer[:size]) != errMalformed {
			t.Errorf("an input of %d bytes was not rejected; the valid deletion has %d", size, len(deletion))
		}
	}
	wantValues(t, reader, ": key:v")
}

func TestInterruptedFetchIsCompletedByLaggingReplica(t *testing.T) {
	_, writer, reader, _ := ownedPair()
	for i := range 100 {
		must(set(writer, fmt.Sprint(i), "v"))
	}
	lagging := writer.Snapshot()
	must(set(writer, "0", "later"))
	_, next := writer.Slices(nil, 1)
	merge(reader, next(), lagging)
	if reader.Len() != 100 {
		t.Errorf("got %d keys, want 100", reader.Len())
	}
}
