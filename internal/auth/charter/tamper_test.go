package charter

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func drawSigner(t *rapid.T) crypto.Signer {
	if rapid.Bool().Draw(t, "ECDSA") {
		return must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	}
	return newKey()
}

func flipBit(t *rapid.T, b []byte) []byte {
	b = slices.Clone(b)
	b[rapid.IntRange(0, len(b)-1).Draw(t, "byte")] ^= 1 << rapid.IntRange(0, 7).Draw(t, "bit")
	return b
}

func wantNoEffect(t *rapid.T, s *State, b Bundle) error {
	t.Helper()
	before := snapshotOf(s)
	next, added, err := s.Merge(b)
	if next != s || !added.IsZero() {
		t.Fatalf("got the additions %s, want none", added.Encode())
	}
	wantEqual(t, "the state after a rejected bundle", snapshotOf(s), before)
	return err
}

func TestEditionThatTheCADidNotSignHasNoEffect(t *testing.T) {
	checkProperty(t, 80, func(t *rapid.T) {
		root := NewEditor(newAuthority())
		s := merged(root.State(), editionBy(root, drawCharter(t, 5)))
		d, c := successorOf(root), drawCharter(t, 5)
		c.Stamp = s.Charter().Stamp + 1 // a node ignores an edition that it already has
		e := must(d.signCharter(c))
		impostor := NewEditor(newAuthority())
		switch drawFrom(t, "forgery", "charter", "signature", "key", "CA", "cluster", "handover", "successor", "loop", "no line") {
		case "charter":
			e.Charter = flipBit(t, e.Charter)
		case "signature":
			e.Signature = flipBit(t, e.Signature)
		case "key":
			d.authority.Key = drawFrom(t, "signer", root.authority.Key, drawSigner(t))
			e = must(d.signCharter(c))
		case "CA":
			e = must(successorOf(impostor).signCharter(c))
		case "cluster":
			root.authority.Cluster = "other"
			e = must(root.signCharter(c))
		case "handover":
			d.handovers[1].Signature = flipBit(t, d.handovers[1].Signature)
			e = must(d.signCharter(c))
		case "successor":
			impostor.handovers = []Handover{d.handovers[0], {impostor.Authority().Raw, d.handovers[1].Signature}}
			e = must(impostor.signCharter(c))
		case "loop":
			check(d.HandOver(root.authority))
			e = must(d.signCharter(c))
		case "no line":
			root.handovers = nil
			e = must(root.signCharter(c))
		}
		wantEqual(t, "error", wantNoEffect(t, s, Bundle{Editions: []SignedCharter{e}}), ErrNotSigned)
	})
}

func TestDeltaThatTheCADidNotSignHasNoEffect(t *testing.T) {
	checkProperty(t, 80, func(t *rapid.T) {
		d := NewEditor(newAuthority())
		base := drawCharter(t, 8)
		leaf := merged(d.State(), editionBy(d, base))
		deltaTo := func(c *Charter) Delta { return *merged(leaf, editionBy(d, c)).DeltaFrom(leaf.Digest()) }
		genuine, forged := mergeCharters(base, drawCharter(t, 5)), mergeCharters(base, drawCharter(t, 8))
		genuine.Stamp, forged.Stamp = base.Stamp+1, base.Stamp+2

		delta, want := deltaTo(genuine), ErrDelta
		switch drawFrom(t, "forgery", "entries", "entries and digest", "digest", "signature", "syntax", "no charter") {
		case "entries":
			delta.Entries = deltaTo(forged).Entries
		case "entries and digest":
			other := deltaTo(forged)
			delta.Entries, delta.To, want = other.Entries, other.To, ErrNotSigned
		case "digest":
			delta.To = Digest(flipBit(t, delta.To[:]))
		case "signature":
			delta.Signature, want = flipBit(t, delta.Signature), ErrNotSigned
		case "syntax":
			delta.Entries = delta.Entries[:len(delta.Entries)-1]
		case "no charter":
			leaf = d.State()
		}
		wantEqual(t, "error", wantNoEffect(t, leaf, Bundle{Delta: &delta}), want)
	})
}

func TestAlteredCertificateGrantsNothing(t *testing.T) {
	checkProperty(t, 20, func(t *rapid.T) {
		w, issuer, key := newTestCluster(t), drawSigner(t), KeyOf(drawSigner(t).Public())
		must(w.editor.Admit("issuer", KeyOf(issuer.Public()), nil))
		check(w.editor.SetIssuer("issuer", true))
		application := w.invite(drawFrom(t, "invitation", "web-1", "web-*"), false).Apply("web-1", key)
		s := w.editor.State()
		genuine := must(s.Issue(application, issuer, time.Now()))
		if _, _, err := s.CheckProof(ProofOf(genuine)); err != nil {
			t.Fatalf("the genuine certificate: got %v, want nil", err)
		}
		for range 8 {
			altered := flipBit(t, genuine.Bytes())
			mergeErr := wantNoEffect(t, s, Bundle{NodeCerts: [][]byte{altered}})
			p, err := ParseNodeCert("shop", altered)
			if err != nil {
				wantEqual(t, "error for a malformed entry", mergeErr, errMalformed)
				continue
			}
			_, err = s.Check(p)
			_, _, proofErr := s.CheckProof(ProofOf(p))
			if role, _ := s.Recognize(p); err == nil || proofErr != err || role == Member {
				t.Fatalf("%+v: got %v, %v and role %d, want the same error twice and no member", p, err, proofErr, role)
			}
		}
	})
}

func TestForgedEntryStopsTheWorkForItsSender(t *testing.T) {
	w := newTestCluster(t)
	known, _ := w.admit(w.invite("known", false), "known")
	genuine, _ := w.admit(w.invite("new", false), "new")
	forged := forge(*genuine, newKey(), func(p *NodeCert) { p.issuer, p.until = genuine.issuer, p.until+1 })
	s := merged(w.editor.State(), entry(known))

	b := signed(w.editor)
	b.NodeCerts = [][]byte{genuine.Bytes(), forged.Bytes()}
	next, added, err := s.Merge(b)
	if err == nil || len(added.NodeCerts) > 0 || next.IsUnregistered(known) || !next.IsUnregistered(genuine) {
		t.Errorf("got %d new entries, %d in all and %v, want only the known entry and an error", len(added.NodeCerts), next.register.size, err)
	}
}
