package charter

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"math/big"
	"testing"
	"testing/cryptotest"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// testCluster is a cluster without a network. Its first node, "host", is an issuer.
type testCluster struct {
	t         failer
	authority Authority
	editor    *Editor
	host      ed25519.PrivateKey
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func newKey() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(randomBytes(ed25519.SeedSize)) }

func newAuthority() Authority {
	key := newKey()
	template := &x509.Certificate{SerialNumber: big.NewInt(1), IsCA: true, BasicConstraintsValid: true, NotAfter: time.Now().AddDate(10, 0, 0)}
	der := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
	return Authority{Cluster: "shop", Certificate: must(x509.ParseCertificate(der)), Key: key}
}

func newTestCluster(t failer) *testCluster {
	w := &testCluster{t: t, authority: newAuthority(), host: newKey()}
	w.editor = NewEditor(w.authority)
	must(w.editor.Admit("host", KeyOf(w.host.Public()), nil))
	check(w.editor.SetIssuer("host", true))
	must(w.editor.Sign())
	return w
}

func signed(d *Editor) Bundle { return must(ParseBundle(must(d.Sign()))) }

// copy returns another Editor with the same state.
func (w *testCluster) copy() *Editor {
	d := NewEditor(w.authority)
	check(d.Merge(w.editor.State().MissingFrom(nil).Encode()))
	return d
}

func (w *testCluster) invite(name string, issuer bool) Invitation {
	terms := Terms{Name: name, Issuer: issuer, Tags: map[string]string{"role": "guest"}, Until: time.Now().Add(time.Hour), Seeds: []string{"host:7946"}}
	defer signed(w.editor)
	return must(w.editor.Invite(terms))
}

func (w *testCluster) admit(i Invitation, name string) (*NodeCert, ed25519.PrivateKey) {
	key := newKey()
	return must(w.editor.State().Issue(i.Apply(name, KeyOf(key.Public())), w.host, time.Now())), key
}

// node returns the state of a node that has merged the bundles.
func (w *testCluster) node(bundles ...Bundle) *State {
	return merged(NewState("shop", []*x509.Certificate{w.authority.Certificate}), bundles...)
}

func merged(s *State, bundles ...Bundle) *State {
	for _, b := range bundles {
		s, _, _ = s.Merge(b)
	}
	return s
}

func entry(p *NodeCert) Bundle { return Bundle{NodeCerts: [][]byte{p.Bytes()}} }

// forge signs an arbitrary certificate, as someone who stole an issuer's key could.
func forge(p NodeCert, issuer ed25519.PrivateKey, change func(*NodeCert)) *NodeCert {
	p.issuer = KeyOf(issuer.Public()).id()
	change(&p)
	p.signature = ed25519.Sign(issuer, p.tbsCertificate())
	return &p
}

func (w *testCluster) expect(s *State, p *NodeCert, want error) {
	w.t.Helper()
	if _, err := s.Check(p); err != want {
		w.t.Errorf("%s: got %v, want %v", p.Name, err, want)
	}
}

// checkProperty runs prop in simulated time, and with keys and IDs that depend only on the seed.
func checkProperty(t *testing.T, cases int, prop func(*rapid.T)) {
	t.Helper()
	property.Check(t, testwait.Size(cases, 10*cases), func(rt *rapid.T) {
		cryptotest.SetGlobalRandom(t, rapid.Uint64().Draw(rt, "seed of the keys"))
		rapid.SyncTest(rt, prop)
	})
}

func drawFrom[T any](t *rapid.T, label string, values ...T) T {
	if len(values) == 0 {
		t.Skip("there is no " + label)
	}
	return values[rapid.IntRange(0, len(values)-1).Draw(t, label)]
}

type failer interface {
	Helper()
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// wantEqual compares values by their text, so that nil equals an empty slice or map.
func wantEqual[T any](t failer, what string, got, want T) {
	t.Helper()
	if got, want := fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", want); got != want {
		t.Fatalf("%s:\n got %s\nwant %s", what, got, want)
	}
}
