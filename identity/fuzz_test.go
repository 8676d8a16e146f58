package identity

import (
	"bytes"
	"compress/flate"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/binary"
	"math/big"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// fuzzIdentities returns three identities named node1, each from a separate CA: the one under test, an untrusted one,
// and an untrusted one with a P-256 key.
func fuzzIdentities(f *testing.F) (own, stranger, p256 *Identity) {
	f.Helper()
	root, made := fuzzing.Dir(f)
	node := func(name string, leaf pki.Leaf) *Identity {
		dir := filepath.Join(root, name, "node1")
		if made {
			a, err := pki.NewAuthority("shop", pki.AuthorityConfig{})
			if err != nil {
				f.Fatal(err)
			}
			if _, err := a.Issue(dir, "node1", leaf); err != nil {
				f.Fatal(err)
			}
		}
		id, err := Load(dir)
		if err != nil {
			f.Fatal(err)
		}
		return id
	}
	return node("own", pki.Leaf{Tags: map[string]string{"role": "db"}}), node("stranger", pki.Leaf{}), node("p256", pki.Leaf{Key: pki.P256})
}

// FuzzCertificate checks that a node accepts only a certificate that its CA has signed.
func FuzzCertificate(f *testing.F) {
	own, stranger, p256 := fuzzIdentities(f)
	for _, id := range []*Identity{own, stranger, p256} {
		fuzzing.Add(f, id.Certificate().Raw)
		fuzzing.Add(f, id.current.Load().authorities[0].Raw)
	}
	f.Fuzz(func(t *testing.T, der []byte) {
		fuzzing.LibraryAllocs(t, len(der), func() {
			if cert, err := x509.ParseCertificate(der); err == nil {
				_, _ = own.current.Load().check(cert, time.Now())
			}
		})
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return
		}
		p, err := own.current.Load().check(cert, time.Now())
		if err == nil && !bytes.Equal(cert.RawTBSCertificate, own.Certificate().RawTBSCertificate) {
			t.Errorf("accepted %v, which the CA never signed: %x", p, der)
		}
	})
}

// FuzzNames checks that PeerOf returns only names and tags that are in the certificate. The inputs are the raw subject
// alternative name extension and two organizational units, which hold tags.
func FuzzNames(f *testing.F) {
	uri := func(names ...string) []byte {
		var all []asn1.RawValue
		for _, name := range names {
			all = append(all, asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 6, Bytes: []byte(name)})
		}
		b, err := asn1.Marshal(all)
		if err != nil {
			f.Fatal(err)
		}
		return b
	}
	for _, names := range [][]string{
		{"parley://shop/node1"}, {"parley://shop/node1", "parley://shop/node2"}, {"https://example.org", "Parley://shop/node1"},
		{"parley://shop/node1/x"}, {"parley://u:p@shop:1/node1?a=b#c"}, {"PARLEY://shop/%6eode1"}, {"parley:///node1"}, {"parley:shop/node1"}, {},
	} {
		fuzzing.Add(f, uri(names...), "role=db", "x")
	}
	fuzzing.Add(f, []byte{0x30, 0x82, 0xff, 0xff}, "role=a b", "role=")
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, names []byte, one, other string) {
		template := &x509.Certificate{
			SerialNumber:    big.NewInt(0x4f2a),
			Subject:         pkix.Name{OrganizationalUnit: []string{one, other}},
			ExtraExtensions: []pkix.Extension{{Id: asn1.ObjectIdentifier{2, 5, 29, 17}, Value: names}},
		}
		der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
		if err != nil {
			return
		}
		fuzzing.LibraryAllocs(t, len(der), func() {
			if cert, err := x509.ParseCertificate(der); err == nil {
				_, _, _ = PeerOf(cert)
			}
		})
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return
		}
		cluster, p, err := PeerOf(cert)
		if err != nil {
			if len(err.Error()) > 1<<10 {
				t.Errorf("the error message has %d bytes, want at most 1 KiB", len(err.Error()))
			}
			return
		}
		name := []byte("://" + cluster + "/" + p.Name) // the scheme is omitted here, because it is case-insensitive
		if !bytes.Contains(bytes.ToLower(names), append([]byte(charter.Scheme), bytes.ToLower(name)...)) || !bytes.Contains(names, name) || codec.ValidName(cluster) != nil || codec.ValidName(p.Name) != nil {
			t.Errorf("the extension %x was parsed as node %s of cluster %s", names, p, cluster)
		}
		for key, value := range p.Tags {
			if unit := key + "=" + value; unit != one && unit != other {
				t.Errorf("the units %q and %q were parsed as the tag %s", one, other, unit)
			}
		}
		if again, err := parsePeer(p.String()); err != nil || !reflect.DeepEqual(again, p) {
			t.Errorf("%+v is formatted as %q, which parses as %+v, %v", p, p, again, err)
		}
	})
}

// FuzzOpen checks that Open rejects forged seals, and that decompressing a seal's certificate uses bounded memory.
func FuzzOpen(f *testing.F) {
	const raw, deflated, stored = 0, 1, 2 // the input is a whole seal, a compressed certificate, or a DER certificate
	own, stranger, _ := fuzzIdentities(f)
	message := []byte("message")
	var signature []byte // the signature of own's seal, which is the last one that the loop creates
	for _, id := range []*Identity{stranger, own} {
		seal, err := id.Seal("test", message)
		if err != nil {
			f.Fatal(err)
		}
		signature = seal[len(seal)-ed25519.SignatureSize:]
		fuzzing.Add(f, seal, byte(raw))
		fuzzing.Add(f, id.current.Load().compact[issuerBytes:], byte(deflated))
		fuzzing.Add(f, id.Certificate().Raw, byte(stored))
	}
	var bomb bytes.Buffer
	w, err := flate.NewWriter(&bomb, flate.BestCompression)
	if err != nil {
		f.Fatal(err)
	}
	if _, err := w.Write(make([]byte, 900<<10)); err != nil || w.Close() != nil || bomb.Len() > maxCompact-issuerBytes {
		f.Fatal(bomb.Len(), err)
	}
	fuzzing.Add(f, bomb.Bytes(), byte(deflated))
	f.Fuzz(func(t *testing.T, b []byte, kind byte) {
		issuer := issuerID(own.current.Load().authorities[0])
		switch kind % 3 {
		case deflated:
			b = append(issuer, b...)
		case stored: // wrap the certificate in one uncompressed DEFLATE block
			b = b[:min(len(b), maxLeaf+1)]
			size := binary.LittleEndian.AppendUint16(nil, uint16(len(b)))
			b = slices.Concat(issuer, []byte{1}, size, []byte{^size[0], ^size[1]}, b)
		}
		if kind%3 != raw {
			b = append(binary.BigEndian.AppendUint16([]byte{sealVersion}, uint16(len(b))), b...)
			b = append(b, make([]byte, ed25519.SignatureSize)...)
		}
		fuzzing.LibraryAllocs(t, len(b), func() { _, _ = own.Open(b, "test", message) })
		if p, err := own.Open(b, "test", message); err == nil && !bytes.HasSuffix(b, signature) {
			t.Errorf("Open accepted the forged seal %x as signed by %v", b, p)
		}
	})
}
