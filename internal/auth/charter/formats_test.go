package charter

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func fixedInvitation() Invitation {
	return Invitation{Cluster: "shop", Name: "node1", Seeds: []string{"192.0.2.1:7946"}, secret: &[secretSize]byte{0xab, 0xcd, 0xef}}
}

func fixedCert() (*NodeCert, ed25519.PrivateKey) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	return forge(*fixedInvitation().Apply("node1", KeyOf(key.Public())), key, func(p *NodeCert) {
		p.until, p.Tags = 1_800_000_000, []string{"role=db"}
	}), key
}

// Signatures cover these bytes, so no release may change them.
func TestFormatsAreStable(t *testing.T) {
	p, key := fixedCert()
	got := fmt.Sprintf("%.8x %.8x %.8x", sha256.Sum256(p.DER()), sha256.Sum256(p.Bytes()), sha256.Sum256([]byte(fixedInvitation().Reveal())))
	if want := "14ab16996ca5cd9c 023092e3367643e5 cdba51f05e900348"; got != want {
		t.Errorf("got the hashes %q, want %q", got, want)
	}
	cert := must(x509.ParseCertificate(p.DER()))
	check((&x509.Certificate{PublicKey: key.Public()}).CheckSignature(cert.SignatureAlgorithm, cert.RawTBSCertificate, cert.Signature))
	if cert.SerialNumber.Text(16) != p.Serial() || grantOfSerial(p.Serial()) != p.Grant {
		t.Errorf("got the serial %x, want %s", cert.SerialNumber, p.Serial())
	}
	if size := len(p.Bytes()); size > 200 {
		t.Errorf("got %d bytes, want at most 200 to leave space for tags and services in gossip", size)
	}
}

func TestInvitationSurvivesQuotingAndLineWrapping(t *testing.T) {
	i := fixedInvitation()
	text := i.Reveal()
	for _, sent := range []string{
		"\ufeff" + text + "\r\n", `"` + text + `"`, "“" + text + "”", "<" + text + ">.", "`" + text + "`", "P" + text[1:],
		"host2: parley agent --join " + text, "> " + text[:40] + "\r\n> " + text[40:], text[:40] + "=\n" + text[40:], text[:9] + "\u200b" + text[9:],
	} {
		if got, err := ParseInvitation(sent); err != nil || got.Reveal() != text || !HasInvitation(sent) {
			t.Errorf("%q: got %v, want the invitation", sent, err)
		}
	}
	for end := len(invitationPrefix); end < len(text); end++ {
		if _, err := ParseInvitation(text[:end]); err != ErrDamaged {
			t.Errorf("truncated at %d: got %v, want ErrDamaged", end, err)
		}
	}
	if presented := fmt.Sprintf("%v %+v %#v", i, &i, i); strings.Contains(presented, "0xab, 0xcd") || HasInvitation(presented) {
		t.Errorf("fmt reveals the secret: %s", presented)
	}
	i.Seeds = []string{"exec:reboot"}
	if _, err := ParseInvitation(i.Reveal()); err == nil {
		t.Error("an invitation can name a command")
	}
}

func FuzzInvitation(f *testing.F) {
	fuzzing.Add(f, fixedInvitation().Reveal())
	f.Fuzz(func(t *testing.T, text string) {
		summed := binary.BigEndian.AppendUint32([]byte(text), crc32.ChecksumIEEE([]byte(text)))
		for _, text := range []string{text, invitationPrefix + base64.RawURLEncoding.EncodeToString(summed)} {
			i, err := ParseInvitation(text)
			if err == nil && must(ParseInvitation(i.Reveal())).Grant() != i.Grant() || err != nil && HasInvitation(err.Error()) {
				t.Errorf("got %v, %v; want a round trip, or an error that hides the text", i, err)
			}
		}
	})
}

func FuzzPass(f *testing.F) {
	p, _ := fixedCert()
	fuzzing.Add(f, p.Bytes())
	fuzzing.Add(f, p.DER())
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, err := ParseNodeCert("shop", b); err == nil {
			if !bytes.Equal(p.Bytes(), b) {
				t.Errorf("%+v has two short forms", p)
			}
			b = p.DER()
		}
		if cert, err := x509.ParseCertificate(b); err == nil {
			if p, err := NodeCertOf(cert); err == nil && !bytes.Equal(must(ParseNodeCert(p.Cluster, p.Bytes())).DER(), b) {
				t.Errorf("%+v has two certificates", p)
			}
		}
	})
}

// FuzzBundle parses its input as a bundle. It also signs the input as a charter, because a mutated bundle never passes
// the signature check.
func FuzzBundle(f *testing.F) {
	other, w := newTestCluster(f), newTestCluster(f)
	p, _ := other.admit(other.invite("alice", true), "alice")
	b := merged(other.editor.State(), entry(p)).MissingFrom(nil)
	fuzzing.Add(f, b.Encode())
	fuzzing.Add(f, b.Editions[0].Charter)
	s := w.editor.State()
	f.Fuzz(func(t *testing.T, text []byte) {
		if b, err := ParseBundle(text); err == nil && merged(s, b) != s {
			t.Error("another cluster's bundle changed the state")
		}
		e := SignedCharter{Handovers: w.editor.handovers, Charter: text}
		digest := e.digest("shop")
		e.Signature = must(sign(w.authority.Key, digest[:]))
		next := merged(s, Bundle{Editions: []SignedCharter{e}}, entry(p))
		if len(next.List(time.Now())) == 0 || merged(next, next.MissingFrom(text)) != next {
			t.Error("the state lost its first node, or changed when merged with itself")
		}
	})
}
