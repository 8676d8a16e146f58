package homeconn

import (
	"hash/crc32"
	"strings"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A leaf that reconnects sends digests of its member list, so that the home need not send the whole list again.

// BucketOf returns the digest bucket of r. If a client's digest of a bucket differs, the home sends all of its records.
// Members and leaves use separate buckets, so that a member's change does not resend leaves to every returning client.
func BucketOf(r *roster.Record) int {
	bucket := int(r.Instance % (wire.Buckets / 2))
	if r.Leaf {
		return wire.Buckets/2 + bucket
	}
	return bucket
}

// IsFed reports whether r counts toward the digests that a home compares with the leaf identified by key.
func IsFed(r *roster.Record, key string) bool {
	return !r.Observer && !r.Forgotten && r.Key != key
}

// BucketSums returns the digest of each bucket of records. It omits nodes that have left, because peers expire those
// records at different times.
func BucketSums(records []*roster.Record, key string) (sums [wire.Buckets]wire.Sum) {
	for _, r := range records {
		if IsFed(r, key) && r.Status != roster.Left {
			sum := &sums[BucketOf(r)]
			sum.Records ^= r.Digest()
			sum.Homes += crc32.ChecksumIEEE([]byte(r.Key + strings.Join(r.HomeList.Homes, " ")))
		}
	}
	return sums
}
