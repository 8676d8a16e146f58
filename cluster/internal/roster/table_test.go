package roster

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func testRecord(name string, instance, epoch uint64, status Status) *Record {
	addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(instance)}), 7946)
	r := New(addr, nil, wirefmt.Metadata{Name: name, Instance: instance, Epoch: epoch}, nil)
	r.Status = status
	return r
}

func TestDigestCoversLiveRecordsInAnyOrder(t *testing.T) {
	a, b := newTable("", 10), newTable("", 10)
	var records []*Record
	for i := range 5 {
		records = append(records, testRecord(fmt.Sprintf("n%d", i), uint64(i+1), 1, Alive))
	}
	for i := range records {
		a.put(records[i])
		b.put(records[len(records)-1-i])
	}
	if a.Digest != b.Digest || a.Digest == 0 {
		t.Errorf("got digests %x and %x for two insertion orders, want them equal and non-zero", a.Digest, b.Digest)
	}
	before := a.Digest
	change := func(what string, r *Record) {
		a.put(r)
		if a.Digest == before {
			t.Errorf("changing %s does not change the digest", what)
		}
		a.put(records[0])
		if a.Digest != before {
			t.Errorf("undoing %s does not restore the digest", what)
		}
	}
	failed := records[0].With(Failed)
	change("a failure", failed)
	moved := *records[0]
	moved.FirstAddr = netip.MustParseAddrPort("10.0.0.99:1")
	change("an address", &moved)
	updated := *records[0]
	updated.Raw = []byte("x")
	change("metadata", &updated)
	sealed := func(seal string) *Record {
		r := *records[0]
		r.Raw, r.Seal = []byte("x"+seal), []byte(seal)
		return &r
	}
	if sealed("one").Digest() != updated.Digest() || sealed("another").Digest() != updated.Digest() {
		t.Error("the signature affects the digest")
	}
	for _, r := range records {
		a.remove(r.Key)
	}
	if a.Digest != 0 {
		t.Errorf("an empty table has digest %x, want 0", a.Digest)
	}
}

func TestReserveEvictsOnlyServicesOfDepartedOrSupersededInstances(t *testing.T) {
	const size = 1 << 20
	for spare, want := range map[int]int{4: 4, 3: 3, 2: 2, 1: 2} { // in units of size
		own := testRecord("own", 1, 1, Left)
		table := newTable(own.Key, 10)
		needed := []*Record{own, testRecord("alive", 2, 1, Alive), testRecord("restarted", 3, 2, Alive)}
		for _, r := range append(needed, testRecord("restarted", 4, 1, Alive), testRecord("failed", 5, 1, Failed)) {
			r.Fetched = Services{Bytes: size}
			table.put(r)
		}
		err := table.reserve(64<<20 - spare*size)
		limit, isLimited := errors.AsType[*codec.LimitError](err)
		if table.Weight != want*size || isLimited != (spare < want) || isLimited && limit.Size != 64<<20+size {
			t.Errorf("with %d MiB to spare: got %d MiB and %v, want %d MiB", spare, table.Weight/size, err, want)
		}
		for _, r := range needed {
			if got := table.Get(r.Key); got != r {
				t.Errorf("with %d MiB to spare: got %+v, want %s unchanged", spare, got, r.Key)
			}
		}
	}
}
