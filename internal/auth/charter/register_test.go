package charter

import (
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func registerWith(r register, certs []*NodeCert) register {
	r = r.clone()
	for _, p := range certs {
		if r.wants(p) {
			r.put(p)
		}
	}
	return r
}

func summaryOf(r register) (s Summary) {
	for _, sum := range r.sums {
		s = append(s, sum[:]...)
	}
	return s
}

func TestRegisterHasTheLatestCertificateOfEachIssuerInAnyOrder(t *testing.T) {
	type slot struct{ grant, key, issuer byte }
	checkProperty(t, 100, func(t *rapid.T) {
		var certs []*NodeCert
		latest, grants := make(map[slot]*NodeCert), make(map[byte]bool)
		for range rapid.IntRange(0, 20).Draw(t, "certificates") {
			s := slot{drawFrom[byte](t, "grant", 1, 1+buckets, 2), drawFrom[byte](t, "key", 1, 2), drawFrom[byte](t, "issuer", 1, 2)}
			version := rapid.ByteRange(0, 5).Draw(t, "version")
			p := &NodeCert{Grant: ID{s.grant}, Key: Key{s.key}, issuer: ID{s.issuer}, until: uint32(version / 2), signature: []byte{version}}
			if latest[s] == nil || version > latest[s].signature[0] {
				latest[s] = p
			}
			certs, grants[s.grant] = append(certs, p), true
		}
		split := rapid.IntRange(0, len(certs)).Draw(t, "split")
		one, other := registerWith(register{}, certs[:split]), registerWith(register{}, certs[split:])
		before := one.missingFrom(nil)
		both := registerWith(one, other.missingFrom(summaryOf(one)))

		want := registerWith(register{}, slices.Collect(maps.Values(latest)))
		wantEqual(t, "sums", both.sums, want.sums)
		wantEqual(t, "grants", both.size, len(grants))
		wantEqual(t, "entries", len(both.missingFrom(nil)), len(latest))
		for _, p := range both.missingFrom(nil) {
			wantEqual(t, "signature of an entry", p.signature, latest[slot{p.Grant[0], p.Key[0], p.issuer[0]}].signature)
			wantEqual(t, "wants an entry again", both.wants(p), false)
		}
		wantEqual(t, "entries beyond its own summary", len(both.missingFrom(summaryOf(both))), 0)
		wantEqual(t, "the earlier register", one.missingFrom(nil), before)
	})
}

func TestRegisterLimitsTheKeysOfOneGrant(t *testing.T) {
	var claims []*NodeCert
	for key := range byte(2 * maxClaims) {
		claims = append(claims, &NodeCert{Key: Key{key}})
	}
	r := registerWith(register{}, claims)
	wantEqual(t, "keys", len(r.keys(ID{})), maxClaims)
	wantEqual(t, "wants a known key from another issuer", r.wants(&NodeCert{Key: Key{0}, issuer: ID{1}}), true)
}

func TestOneBundleRegistersAChainOfIssuers(t *testing.T) {
	checkProperty(t, 10, func(t *rapid.T) {
		w := newTestCluster(t)
		invitations := []Invitation{w.invite("a", true), w.invite("b", true), w.invite("c", true), w.invite("web-*", false)}
		s, issuer := w.editor.State(), w.host
		var certs [][]byte
		for n, name := range []string{"a", "b", "c", "web-1"} {
			key, delay := newKey(), time.Duration(rapid.IntRange(0, 9).Draw(t, "seconds"))*time.Second
			p := must(s.Issue(invitations[n].Apply(name, KeyOf(key.Public())), issuer, time.Now().Add(delay)))
			s, issuer, certs = merged(s, entry(p)), key, append(certs, p.Bytes())
		}
		got, added, err := w.editor.State().Merge(Bundle{NodeCerts: rapid.Permutation(certs).Draw(t, "order")})
		wantEqual(t, "error", err, nil)
		wantEqual(t, "issuers", got.Issuers(), []string{"a", "b", "c", "host"})
		wantEqual(t, "new entries", len(added.NodeCerts), 3)
	})
}
