package homeconn

import (
	"hash/crc32"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestMembersAndLeavesUseSeparateBuckets(t *testing.T) {
	for instance, want := range map[uint64]int{1: 1, 31: 31, 32: 0, 101: 5} {
		member, leaf := BucketOf(&roster.Record{Instance: instance}), BucketOf(&roster.Record{Instance: instance, Leaf: true})
		wantSlice(t, "buckets", []int{member, leaf}, want, 32+want)
	}
}

// The sums are part of the wire format.
func TestSumsCombineTheRecordsAndHomesOfLiveAndFailedPeers(t *testing.T) {
	leaf := func(name string) *roster.Record {
		return parttest.Signed(metadata{Name: name, Instance: 1, Leaf: true}, 1)
	}
	alive, failed := leaf("alive").WithHomeList(wire.HomeList{Homes: []string{"x", "y"}}), leaf("failed").With(roster.Failed)
	self, forgotten, observer := leaf("self"), leaf("forgotten"), leaf("observer")
	forgotten.Forgotten, observer.Observer = true, true

	var want [wire.Buckets]wire.Sum
	want[33].Records = alive.Digest() ^ failed.Digest()
	want[33].Homes = crc32.ChecksumIEEE([]byte(alive.Key+"x y")) + crc32.ChecksumIEEE([]byte(failed.Key))
	got := BucketSums([]*roster.Record{alive, failed, self, forgotten, observer, leaf("left").With(roster.Left)}, self.Key)
	wantSlice(t, "sums", got[:], want[:]...)
}
