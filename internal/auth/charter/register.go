package charter

import (
	"bytes"
	"cmp"
	"crypto/subtle"
	"maps"
	"slices"
)

const (
	// Two registers are compared in so many parts.
	buckets  = 64
	sumsSize = buckets * len(ID{})

	// maxClaims bounds the keys that are registered for one grant. Two are enough to contest it.
	maxClaims = 4
)

// register has, for each node that was invited by name, the latest pass of each issuer. One pass for a node would not
// do: an issuer that renews itself would erase the proof that another one has admitted it.
//
// The nodes of a pattern are not registered. So the register grows only with the charter, and needs no clock.
type register struct {
	parts [buckets]map[ID][]*NodeCert // by grant. The slices are sorted, and never changed
	owned [buckets]bool               // the parts that are not shared with an earlier register
	sums  [buckets]ID
	size  int // the number of grants
}

// clone copies a part only when put changes it, so that an enrollment does not copy the entries of all nodes.
func (r register) clone() register {
	r.owned = [buckets]bool{}
	return r
}

// certsOf returns the entries of a grant, which must not be modified.
func (r *register) certsOf(grant ID) []*NodeCert { return r.parts[bucketOf(grant)][grant] }

func bucketOf(grant ID) int { return int(grant[0]) % buckets }

func compareSlots(a, b *NodeCert) int {
	return cmp.Or(a.Key.compare(b.Key), a.issuer.compare(b.issuer))
}

// compareExpiry orders the passes of one slot.
func compareExpiry(a, b *NodeCert) int {
	return cmp.Or(cmp.Compare(a.until, b.until), bytes.Compare(a.signature, b.signature))
}

// keys returns those that have used an invitation.
func (r *register) keys(grant ID) (keys []Key) {
	for _, p := range r.certsOf(grant) {
		keys = append(keys, p.Key)
	}
	return slices.CompactFunc(keys, Key.Equal)
}

// wants reports whether a pass is news.
func (r *register) wants(p *NodeCert) bool {
	known := r.certsOf(p.Grant)
	if i, found := slices.BinarySearchFunc(known, p, compareSlots); found {
		return compareExpiry(p, known[i]) > 0
	}
	keys := r.keys(p.Grant)
	return len(keys) < maxClaims || slices.ContainsFunc(keys, p.Key.Equal)
}

// put adds a pass that the register wants.
func (r *register) put(p *NodeCert) {
	certs := slices.Clone(r.certsOf(p.Grant))
	if len(certs) == 0 {
		r.size++
	}
	if i, found := slices.BinarySearchFunc(certs, p, compareSlots); found {
		r.toggle(certs[i])
		certs[i] = p
	} else {
		certs = slices.Insert(certs, i, p)
	}
	r.toggle(p)
	bucket := bucketOf(p.Grant)
	if !r.owned[bucket] {
		part := make(map[ID][]*NodeCert, len(r.parts[bucket])+1)
		maps.Copy(part, r.parts[bucket])
		r.parts[bucket], r.owned[bucket] = part, true
	}
	r.parts[bucket][p.Grant] = certs
}

// toggle adds a pass to the sums, or takes it out.
func (r *register) toggle(p *NodeCert) {
	sum := r.sums[bucketOf(p.Grant)][:]
	digest := digestOf("pass", p.Bytes())
	subtle.XORBytes(sum, sum, digest[:])
}

// missingFrom returns the passes of the parts that differ from a summary, in a fixed order.
func (r *register) missingFrom(other Summary) (certs []*NodeCert) {
	var grants []ID
	for bucket, part := range r.parts {
		if r.sums[bucket] != other.sum(bucket) {
			grants = slices.AppendSeq(grants, maps.Keys(part))
		}
	}
	slices.SortFunc(grants, ID.compare)
	for _, grant := range grants {
		certs = append(certs, r.certsOf(grant)...)
	}
	return certs
}

// differsAt reports whether the part that contains a grant differs from a summary.
func (r *register) differsAt(grant ID, other Summary) bool {
	bucket := bucketOf(grant)
	return r.sums[bucket] != other.sum(bucket)
}
