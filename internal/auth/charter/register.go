package charter

import (
	"bytes"
	"cmp"
	"crypto/subtle"
	"maps"
	"slices"
)

const (
	// buckets is the number of checksums by which two registers are compared.
	buckets  = 64
	sumsSize = buckets * len(ID{})

	// maxClaims limits the keys that are registered for one grant. Two are enough to make it contested.
	maxClaims = 4
)

// register holds, for each node that was invited by name, the latest certificate from each issuer. One certificate
// per node would not be enough: an issuer that renewed its own certificate would erase the proof that another issuer
// admitted it.
//
// Nodes admitted by a pattern are not registered. The register therefore grows only with the charter, and entries
// need not expire.
type register struct {
	parts [buckets]map[ID][]*NodeCert // certificates by grant, sorted and immutable
	owned [buckets]bool               // true for each part that is not shared with an earlier register
	sums  [buckets]ID
	size  int // number of grants
}

// clone returns a copy-on-write copy: put copies only the part that it changes, so that an enrollment does not copy
// the entries of all nodes.
func (r register) clone() register {
	r.owned = [buckets]bool{}
	return r
}

// certsOf returns the certificates of a grant. The result must not be modified.
func (r *register) certsOf(grant ID) []*NodeCert { return r.parts[bucketOf(grant)][grant] }

func bucketOf(grant ID) int { return int(grant[0]) % buckets }

func compareSlots(a, b *NodeCert) int {
	return cmp.Or(a.Key.compare(b.Key), a.issuer.compare(b.issuer))
}

func compareExpiry(a, b *NodeCert) int {
	return cmp.Or(cmp.Compare(a.until, b.until), bytes.Compare(a.signature, b.signature))
}

func (r *register) keys(grant ID) (keys []Key) {
	for _, p := range r.certsOf(grant) {
		keys = append(keys, p.Key)
	}
	return slices.CompactFunc(keys, Key.Equal)
}

func (r *register) wants(p *NodeCert) bool {
	known := r.certsOf(p.Grant)
	if i, found := slices.BinarySearchFunc(known, p, compareSlots); found {
		return compareExpiry(p, known[i]) > 0
	}
	keys := r.keys(p.Grant)
	return len(keys) < maxClaims || slices.ContainsFunc(keys, p.Key.Equal)
}

// put adds p. The caller must have checked it with wants.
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

// toggle XORs p's digest into its bucket's checksum, which either adds or removes it.
func (r *register) toggle(p *NodeCert) {
	sum := r.sums[bucketOf(p.Grant)][:]
	digest := digestOf("pass", p.Bytes())
	subtle.XORBytes(sum, sum, digest[:])
}

// missingFrom returns the certificates in all buckets whose checksums differ from other's, in a deterministic order.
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

func (r *register) differsAt(grant ID, other Summary) bool {
	bucket := bucketOf(grant)
	return r.sums[bucket] != other.sum(bucket)
}
