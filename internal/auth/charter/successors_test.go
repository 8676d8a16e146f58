package charter

import (
	"crypto/x509"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestConnectionContinuesOnlyWithALaterCertificateOfTheSameNode(t *testing.T) {
	dir := t.TempDir()
	checkProperty(t, 60, func(t *rapid.T) {
		w := newTestCluster(t)
		first, _ := w.admit(w.invite("alice", false), "alice")
		presented := must(x509.ParseCertificate(first.DER()))
		h, want := w.openStore(dir), first.Until()
		isIssuerDismissed := rapid.Bool().Draw(t, "the issuer is dismissed")
		check(w.editor.SetIssuer("host", !isIssuerDismissed))
		check(h.Import(signed(w.editor).Encode()))

		isRegistered := rapid.Bool().Draw(t, "learned from the register")
		difference := drawFrom(t, "difference", "none", "none", "key", "name", "tags")
		for range rapid.IntRange(1, 3).Draw(t, "certificates") {
			p := forge(*first, w.host, func(p *NodeCert) {
				p.until += uint32(drawFrom(t, "seconds", 10, 20, -10))
				switch difference {
				case "key":
					p.Key = KeyOf(newKey().Public())
				case "name":
					p.Name = "bob"
				case "tags":
					p.Tags = nil
				}
			})
			if isRegistered {
				_ = h.Import(entry(p).Encode()) // fails if the name or tags differ
			} else {
				h.NoteValid(p.Name, must(x509.ParseCertificate(p.DER())))
			}
			if difference == "none" && p.Until().After(want) && !(isRegistered && isIssuerDismissed) {
				want = p.Until()
			}
		}
		wantEqual(t, "expiry", h.Latest(presented).NotAfter.Format(time.RFC3339), want.Format(time.RFC3339))
	})
}
