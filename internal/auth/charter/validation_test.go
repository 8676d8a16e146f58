package charter

import (
	"crypto/ed25519"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func numberedTags(count int) (tags []string) {
	for n := range count {
		tags = append(tags, fmt.Sprintf("tag%d=x", n))
	}
	return tags
}

// Each case sets one value to its limit plus excess.
func TestCharterIsValidUpToEachLimit(t *testing.T) {
	const stamp = 10
	for name, set := range map[string]func(c *Charter, g *Grant, excess int){
		"policy":           func(c *Charter, _ *Grant, excess int) { c.Policy.Text = make([]byte, MaxPolicy+excess) },
		"trusted CAs":      func(c *Charter, _ *Grant, excess int) { c.Trusted = make([][]byte, maxTrusted+excess) },
		"highest stamp":    func(c *Charter, _ *Grant, excess int) { c.Stamp = maxStamp + Stamp(excess) },
		"lowest stamp":     func(c *Charter, _ *Grant, excess int) { c.Stamp = 1 - Stamp(excess) },
		"lifetime":         func(c *Charter, _ *Grant, excess int) { c.Lifetime = time.Second - time.Duration(excess) },
		"policy stamp":     func(c *Charter, _ *Grant, excess int) { c.Policy.Stamp = stamp + Stamp(excess) },
		"gossip key stamp": func(c *Charter, _ *Grant, excess int) { c.GossipKey.Stamp = stamp + Stamp(excess) },
		"revocation stamp": func(c *Charter, _ *Grant, excess int) { c.Revoked["a"] = stamp + Stamp(excess) },
		"revoked name":     func(c *Charter, _ *Grant, excess int) { c.Revoked["a*"+strings.Repeat(" ", excess)] = 1 },
		"grant stamp":      func(_ *Charter, g *Grant, excess int) { g.Stamp = stamp + Stamp(excess) },
		"appointment":      func(_ *Charter, g *Grant, excess int) { g.Appointed = stamp + Stamp(excess) },
		"dismissal":        func(_ *Charter, g *Grant, excess int) { g.Dismissed = stamp + Stamp(excess) },
		"tags":             func(_ *Charter, g *Grant, excess int) { g.Tags = numberedTags(maxTags + excess) },
		"tag key":          func(_ *Charter, g *Grant, excess int) { g.Tags = []string{"k=v"[excess:]} },
		"invitation":       func(_ *Charter, g *Grant, excess int) { g.Invitation = make([]byte, ed25519.PublicKeySize+excess) },
		"pattern issuer":   func(_ *Charter, g *Grant, excess int) { g.Name, g.Appointed = "*", Stamp(excess) },
		"grants": func(c *Charter, g *Grant, excess int) {
			for n := 1; n < MaxGrants+excess; n++ {
				c.Grants[ID{byte(n), byte(n >> 8)}] = *g
			}
		},
	} {
		for excess := range 2 {
			c, g := mergeCharters(&Charter{Stamp: stamp, Lifetime: Lifetime}), Grant{Name: "a"}
			set(c, &g, excess)
			c.Grants[ID{}] = g
			if err := c.validate(); (err == nil) != (excess == 0) {
				t.Errorf("%s, %d beyond the limit: got %v, want valid = %v", name, excess, err, excess == 0)
			}
		}
	}
}

func TestJSONMayHaveOnlyAsManyValuesAsItsSizeJustifies(t *testing.T) {
	list := func(commas, size int) []byte {
		text := "[" + strings.Repeat("0,", commas) + "0]"
		return []byte(text + strings.Repeat(" ", size-len(text)))
	}
	for excess := range 2 {
		wantEqual(t, "a bundle is accepted", Decode(list(freeValues+100+excess, 100*minValueSize), new([]int)) == nil, excess == 0)
		wantEqual(t, "a delta is accepted", hasPlausibleSize(list(freeValues+100+excess, 1200)), excess == 0)
		wantEqual(t, "a large delta is accepted", hasPlausibleSize(make([]byte, maxEdition+excess)), excess == 0)
	}
}

func TestOnlyAWellFormedCertificateSurvivesItsEncodings(t *testing.T) {
	checkProperty(t, 150, func(t *rapid.T) {
		p := &NodeCert{
			Cluster: "shop", Name: "node1", Key: KeyOf(drawSigner(t).Public()), Grant: ID{1}, issuer: ID{2},
			Tags:      numberedTags(drawFrom(t, "tags", 0, 1, maxTags)),
			until:     rapid.Uint32().Draw(t, "until"),
			admission: randomBytes(drawFrom(t, "admission", 0, ed25519.SignatureSize)),
			byECDSA:   rapid.Bool().Draw(t, "signed with ECDSA"),
			signature: randomBytes(drawFrom(t, "signature", ed25519.SignatureSize, maxSignature)),
		}
		flaw := drawFrom(t, "flaw", "", "", "cluster", "name", "tags", "key", "admission", "signature")
		switch flaw {
		case "cluster":
			p.Cluster = "-shop"
		case "name":
			p.Name = "node*"
		case "tags":
			p.Tags = numberedTags(maxTags + 1)
		case "key":
			p.Key = p.Key[1:]
		case "admission":
			p.admission = append(p.admission, 0)
		case "signature":
			p.signature = randomBytes(maxSignature + 1)
		}
		want := p
		if flaw != "" {
			want = nil
		}
		got, _ := ParseNodeCert(p.Cluster, p.Bytes())
		wantEqual(t, "from the short form", got, want)
		if cert, err := x509.ParseCertificate(p.DER()); err == nil || flaw == "" {
			got, _ = NodeCertOf(cert)
			wantEqual(t, "from X.509", got, want)
		}
	})
}

func TestCertificateWithFurtherContentsIsRejected(t *testing.T) {
	p, _ := fixedCert()
	extended := must(x509.ParseCertificate(p.DER()))
	extended.Raw = append(slices.Clone(extended.Raw), 0)
	for name, cert := range map[string]*x509.Certificate{"extended": extended, "manually issued": manualCert(newAuthority(), "parley://shop/a", 1)} {
		if _, err := NodeCertOf(cert); err != errMalformed {
			t.Errorf("%s: got %v, want %v", name, err, errMalformed)
		}
	}
	for name, b := range map[string][]byte{"unknown kind": append([]byte{2}, p.Bytes()[1:]...), "truncated": append(p.Bytes(), 5)} {
		if _, err := ParseNodeCert("shop", b); err != errMalformed {
			t.Errorf("%s: got %v, want %v", name, err, errMalformed)
		}
	}
	wantEqual(t, "grant of a short serial", grantOfSerial("50ab"), ID{})
	wantEqual(t, "grant of an unmarked serial", grantOfSerial("51"+p.Serial()[2:]), ID{})
}

func TestSubjectNeedsOneValidNameAndUniqueTags(t *testing.T) {
	for _, test := range []struct {
		uris  string
		units []string
		want  string // empty for an error
	}{
		{"https://other parley://shop/db", []string{"Sales", "a b=c", "a=b c", "role=db", "zone=1"}, "shop db map[role:db zone:1]"},
		{"parley://shop/db", nil, "shop db map[]"},
		{"parley://shop/db", numberedTags(maxTags + 1), ""},
		{"parley://shop/db", []string{"role=db", "role=web"}, ""},
		{"parley://shop/db parley://shop/web", nil, ""},
		{"https://shop/db", nil, ""},
		{"parley://-shop/db", nil, ""},
		{"parley://shop/db/1", nil, ""},
		{"parley://user@shop/db", nil, ""},
	} {
		cert := &x509.Certificate{Subject: pkix.Name{OrganizationalUnit: test.units}}
		for uri := range strings.FieldsSeq(test.uris) {
			cert.URIs = append(cert.URIs, must(url.Parse(uri)))
		}
		var got string
		if cluster, name, tags, err := Describe(cert); err == nil {
			got = fmt.Sprint(cluster, " ", name, " ", tags)
		}
		wantEqual(t, fmt.Sprint(test.uris, test.units), got, test.want)
	}
}

func TestInvitationHasOnlyValidSeeds(t *testing.T) {
	valid := []string{"a", "b", "c", "d", "e", "f", "g", "!~", strings.Repeat("x", maxField)}
	invalid := []string{"", "a b", "a\x7f", "EXEC:reboot", strings.Repeat("x", maxField+1)}
	checkProperty(t, 50, func(t *rapid.T) {
		offered := rapid.Permutation(slices.Concat(valid, valid[:3], invalid)).Draw(t, "seeds")
		offered = offered[rapid.IntRange(0, len(offered)).Draw(t, "omitted"):]
		var want []string
		for _, seed := range offered {
			if slices.Contains(valid, seed) && !slices.Contains(want, seed) && len(want) < MaxSeeds {
				want = append(want, seed)
			}
		}
		i := fixedInvitation()
		i.Seeds = offered[len(offered)/2:]
		i.Seeds = i.SeedsWith(offered[:len(offered)/2])
		wantEqual(t, "seeds", must(ParseInvitation(i.Reveal())).Seeds, want)
	})
}

func TestInvitationWithAnInvalidPartIsRejected(t *testing.T) {
	badCluster, badName, text := fixedInvitation(), fixedInvitation(), fixedInvitation().Reveal()
	badCluster.Cluster, badName.Name = "a b", "a b"
	for name, text := range map[string]string{
		"cluster":  badCluster.Reveal(),
		"name":     badName.Reveal(),
		"checksum": strings.Replace(text, "AAAA", "AAAB", 1),
		"length":   text + strings.Repeat(" ", MaxInvitation+1-len(text)),
	} {
		if _, err := ParseInvitation(text); err == nil {
			t.Errorf("invalid %s: got nil, want an error", name)
		}
	}
	must(ParseInvitation(text + strings.Repeat(" ", MaxInvitation-len(text))))
}

func TestPolicyDigestDependsOnlyOnTheRules(t *testing.T) {
	want := PolicyDigest([]byte("a send x\nb send y"))
	for text, isSame := range map[string]bool{
		"\ufeff# comment\r\n b  send\ty # why\r\n\r\na send x\n": true,
		"a send x\rb send y\ra send x":                           true,
		"a send x b send y":                                      false,
		"a send x\n#b send y":                                    false,
	} {
		wantEqual(t, fmt.Sprintf("%q has the same digest", text), PolicyDigest([]byte(text)) == want, isSame)
	}
}
