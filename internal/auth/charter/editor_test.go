package charter

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"net/url"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// manualCert returns a certificate that a CA has signed directly.
func manualCert(ca Authority, uri string, serial int64) *x509.Certificate {
	template := &x509.Certificate{
		SerialNumber: big.NewInt(serial), NotAfter: time.Now().Add(time.Hour),
		Subject: pkix.Name{OrganizationalUnit: []string{"role=db"}}, URIs: []*url.URL{must(url.Parse(uri))},
	}
	return must(x509.ParseCertificate(must(x509.CreateCertificate(rand.Reader, template, ca.Certificate, newKey().Public(), ca.Key))))
}

func TestOnlyAValidCertificateOfAFreeNameIsAdopted(t *testing.T) {
	checkProperty(t, 60, func(t *rapid.T) {
		w := newTestCluster(t)
		ca, uri := w.authority, "parley://shop/db"
		if rapid.Bool().Draw(t, "a trusted foreign CA signs") {
			ca = newAuthority()
			w.editor.Trust(ca.Certificate)
		}
		flaw := drawFrom(t, "flaw", "", "", "unknown CA", "retired CA", "cluster", "no name", "name", "serial", "taken")
		switch flaw {
		case "unknown CA":
			ca = newAuthority()
		case "retired CA":
			ca = w.authority
			w.editor.Trust(ca.Certificate)
			check(w.editor.HandOver(newAuthority()))
			signed(w.editor)
		case "cluster":
			uri = "parley://other/db"
		case "no name":
			uri = "https://shop/db"
		case "name":
			check(w.editor.Revoke("db"))
		case "serial":
			check(w.editor.RevokeSerial("ab"))
		case "taken":
			w.invite("db", false)
		}
		cert := manualCert(ca, uri, 0xab)
		err := w.editor.Adopt(cert)
		s := w.node(signed(w.editor))
		application := s.Adopted("db", cert)
		if (err == nil) != (flaw == "") || (application != nil) != (flaw == "") {
			t.Fatalf("got %v and the application %v, want success only without a flaw", err, application)
		}
		if flaw != "" {
			return
		}
		wantEqual(t, "another certificate for the name", s.Adopted("db", manualCert(ca, uri, 0xac)), nil)
		p := must(s.Issue(application, w.host, time.Now()))
		w.expect(s, p, nil)
		wantEqual(t, "tags", p.Tags, []string{"role=db"})

		check(w.editor.RevokeSerial("ab"))
		s = merged(s, signed(w.editor))
		w.expect(s, p, ErrRevoked)
		wantEqual(t, "condition", conditionOf(s, "db"), Revoked)
	})
}

func TestInvalidDecisionLeavesTheDraftAlone(t *testing.T) {
	w := newTestCluster(t)
	d, retired := w.editor, w.authority
	current := newAuthority()
	current.CheckPolicy = func(text []byte) ([]string, error) {
		if string(text) == "bad" {
			return nil, errors.New("syntax error")
		}
		return nil, nil
	}
	check(d.HandOver(current))
	signed(d)
	otherCluster := newAuthority()
	otherCluster.Cluster = "other"
	errorOf := func(_ any, err error) error { return err }

	before := jsonOf([]any{d.draft, d.handovers})
	for name, err := range map[string]error{
		"invalid name":           errorOf(d.Invite(Terms{Name: "a b"})),
		"invalid tag":            errorOf(d.Invite(Terms{Name: "a", Tags: map[string]string{"role": "a b"}})),
		"invalid seed":           errorOf(d.Invite(Terms{Name: "a", Seeds: []string{""}})),
		"key for a pattern":      errorOf(d.Admit("a*", KeyOf(newKey().Public()), nil)),
		"empty policy":           errorOf(d.SetPolicy([]byte("\ufeff \n"))),
		"invalid policy":         errorOf(d.SetPolicy([]byte("bad"))),
		"revoke an invalid name": d.Revoke("a b"),
		"zero serial":            d.RevokeSerial("00"),
		"invalid serial":         d.RevokeSerial("12x"),
		"unknown invitation":     d.Withdraw(ID{}),
		"handover to itself":     d.HandOver(current),
		"handover back":          d.HandOver(retired),
		"handover elsewhere":     d.HandOver(otherCluster),
		"damaged bundle":         d.Merge([]byte("{")),
	} {
		if err == nil {
			t.Errorf("%s: got nil, want an error", name)
		}
	}
	wantEqual(t, "draft", jsonOf([]any{d.draft, d.handovers}), before)
}

func TestSuccessorContinuesFromItsFile(t *testing.T) {
	w := newTestCluster(t)
	outdated := must(w.editor.Sign())
	kept, dropped, successor := newAuthority().Certificate, newAuthority().Certificate, newAuthority()
	w.editor.Trust(kept)
	w.editor.Trust(dropped)
	check(w.editor.HandOver(successor))
	w.editor.KeepTrustOnly([]*x509.Certificate{kept})

	d := NewEditor(successor)
	check(d.Merge(must(w.editor.Sign())))
	wantEqual(t, "learning from a node that has missed the handover", d.Merge(outdated), nil)
	wantEqual(t, "learning from another cluster", d.Merge(must(newTestCluster(t).editor.Sign())), ErrNotSigned)
	wantEqual(t, "learning an edition without a CA", d.Merge([]byte(`{"editions":[{}]}`)), ErrNotSigned)
	check(d.Revoke("thief"))
	b := signed(d)
	s := w.node(b)
	trusted, _ := s.Authorities(nil)
	if !s.Revokes("thief", "1") || !slices.EqualFunc(trusted, []*x509.Certificate{successor.Certificate, kept}, (*x509.Certificate).Equal) {
		t.Errorf("got the revocations %v and %d trusted CAs, want the thief, the successor and one more CA", s.Charter().Revoked, len(trusted))
	}

	wantEqual(t, "the CA that an invitation pins", b.Pinned(must(d.Invite(Terms{Name: "a"}))).Equal(successor.Certificate), true)
	wantEqual(t, "a foreign invitation pins a CA", b.Pinned(newTestCluster(t).invite("a", false)) != nil, false)
}
