package trust

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// stub is a node without gossip, whose Manager starts no goroutines.
type stub struct {
	redialWindow time.Duration

	*Manager
	peers        []*stub
	listedLeaves []Member
	key          GossipKey
	spread       [][]byte
	spreading    sync.Mutex
	trickles     bool
	trickled     atomic.Int64                          // chunks written by trickle
	onKey        func()                                // runs when the gossip key is next read
	override     func(*x509.Certificate, hello) answer // replaces the Manager's answer
}

func (s *stub) Dial(ctx context.Context, to Contact) (net.Conn, error) {
	for _, peer := range s.peers {
		if peer.id.Name() == to.Name {
			near, far := net.Pipe()
			go peer.serve(ctx, far)
			return near, nil
		}
	}
	return nil, errors.New("no such peer")
}

func (s *stub) serve(ctx context.Context, raw net.Conn) {
	defer raw.Close()
	config := s.id.TLS()
	config.NextProtos, config.VerifyConnection = []string{Protocol}, nil
	conn := tls.Server(raw, config)
	var h hello
	switch c := (channel{conn: conn}); {
	case s.override == nil && !s.trickles:
		if conn.Handshake() == nil && s.Admit(conn) == nil {
			_ = s.Serve(context.WithoutCancel(ctx), conn, nil)
		}
	case c.receive(&h, smallMessage) != nil:
	case s.trickles:
		s.trickle(conn)
	default:
		_ = c.send(s.override(conn.ConnectionState().PeerCertificates[0], h))
	}
}

func (s *stub) Members() (members []Member) {
	for _, peer := range s.peers {
		members = append(members, Member{Name: peer.id.Name(), Alive: true})
	}
	return members
}

func (s *stub) Find(name string) (Member, bool) {
	for _, m := range s.Nodes() {
		if m.Name == name {
			return m, true
		}
	}
	return Member{}, false
}

func (s *stub) Nodes() []Member                         { return append(s.Members(), s.listedLeaves...) }
func (s *stub) AwaitLeaves(context.Context) error       { return nil }
func (s *stub) AwaitName(context.Context, string) error { return nil }
func (s *stub) IsAlone() bool                           { return len(s.peers) == 0 }

func (s *stub) GossipKey() GossipKey {
	if f := s.onKey; f != nil {
		s.onKey = nil
		f()
	}
	return s.key
}

func (s *stub) Remembered() []Contact { return nil }
func (s *stub) Apply()                {}
func (s *stub) MergeLists([]byte)     {}

func (s *stub) RedialWindow() time.Duration { return s.redialWindow }

func (s *stub) Broadcast(change []byte) {
	s.spreading.Lock()
	defer s.spreading.Unlock()
	s.spread = append(s.spread, change)
}

func (s *stub) SetGossipKeys(key GossipKey, _ [][]byte) { s.key = key }
func (s *stub) ForeignPackets() uint64                  { return 0 }
func (s *stub) KeysChanged() <-chan struct{}            { return nil }
func (s *stub) LastHeard() time.Time                    { return time.Now() }
func (s *stub) Go(func()) bool                          { return false }

// issuers returns a new CA's editor and, for each name, an issuer with the current charter.
func issuers(t testing.TB, names ...string) (*charter.Editor, []*stub) {
	editor := charter.NewEditor(must(pki.NewAuthority("shop", pki.AuthorityConfig{})).Signer())
	var all []*stub
	for _, name := range names {
		all = append(all, newIssuer(t, editor, name))
	}
	publish(editor, all...)
	return editor, all
}

// newIssuer adds an issuer. The other nodes do not receive the edition that admits it.
func newIssuer(t testing.TB, editor *charter.Editor, name string) *stub {
	dir := t.TempDir()
	must(Create(editor, dir, name, nil))
	return loaded(t, dir)
}

func loaded(t testing.TB, dir string) *stub {
	s := new(stub)
	s.Manager = New(t.Context(), Config{
		Node: s, Identity: must(identity.Load(dir)), Gate: gate.New(), Log: ratelog.New(slog.New(slog.DiscardHandler)), Timeout: time.Minute,
	})
	return s
}

func publish(editor *charter.Editor, to ...*stub) {
	b := must(charter.ParseBundle(must(editor.Sign())))
	for _, s := range to {
		check(s.mergeUpdate(update{Bundle: b}))
	}
}

func TestRevokedNodeNeverGetsTheNewKey(t *testing.T) {
	editor, all := issuers(t, "honest", "thief")
	honest, thief := all[0], all[1]
	honest.onKey = func() { // in the middle of the thief's greeting
		check(editor.Revoke("thief"))
		publish(editor, honest)
	}
	if a := honest.answer(t.Context(), thief.id.Certificate(), hello{}); a.Refusal == nil || !a.Update.IsZero() || a.Gossip.Secret != nil {
		t.Errorf("got the answer %+v, want a refusal without secrets", a)
	}

	honest.peers = []*stub{thief}
	if _, err := honest.greet(t.Context(), Contact{Name: "thief"}, hello{}, func(progress) {}); !errors.Is(err, identity.ErrRevoked) {
		t.Errorf("greeting the thief: got %v, want ErrRevoked", err)
	}
	for _, public := range append(honest.spread, Shared{honest.Manager}.Snapshot(), honest.store.Export(), honest.Read(t.Context()).Bundle) {
		check(Shared{thief.Manager}.Merge(public))
	}
	if !thief.store.State().LacksGossipKey() {
		t.Error("the thief has the key")
	}
}

func TestBadIssuerIsSkipped(t *testing.T) {
	editor, all := issuers(t, "a", "b", "node")
	check(editor.SetIssuer("node", false))
	publish(editor, all...)
	node := all[2]
	node.peers = all[:2]
	first := all[0]
	if node.issuersFor("node")[0].Name == "b" {
		first = all[1]
	}
	key := must(first.id.TLS().GetCertificate(nil)).PrivateKey.(crypto.Signer)
	issuedAt := func(shift time.Duration) []byte {
		return must(first.store.State().Issue(node.store.NodeCert(), key, time.Now().Add(shift))).Bytes()
	}
	for name, a := range map[string]answer{
		"its clock is behind": {NodeCert: issuedAt(-charter.Lifetime)},
		"its clock is ahead":  {NodeCert: issuedAt(charter.Lifetime)},
		"it gives its own":    {NodeCert: first.store.NodeCert().Bytes()},
		"it lies":             {Refusal: &Refusal{Reason: "it is revoked", Final: true}},
	} {
		first.override = func(*x509.Certificate, hello) answer { return a }
		nodeCert, err := node.requestCert(t.Context(), nil)
		if err != nil || nodeCert.Name != "node" || (time.Until(nodeCert.Until())-charter.Lifetime).Abs() > time.Hour {
			t.Errorf("%s: got %+v, %v; want a certificate from the other issuer", name, nodeCert, err)
		}
	}
	if _, err := first.issue(t.Context(), node.id.Certificate(), 0); err == nil || !strings.Contains(err.Error(), "the time on node is 1970") {
		t.Errorf("a node without a clock: got %v, want an error that shows its time", err)
	}

	own := node.id.Certificate()
	check(node.mergeUpdate(update{NodeCerts: [][]byte{issuedAt(time.Hour)}}))
	if !node.id.Certificate().Equal(own) {
		t.Error("the node uses a certificate that it did not request")
	}
}

func TestIssuerCannotActAsTheCA(t *testing.T) {
	_, all := issuers(t, "issuer", "other")
	own := must(all[0].id.TLS().GetCertificate(nil))
	template := &x509.Certificate{IsCA: true, BasicConstraintsValid: true, NotAfter: time.Now().Add(time.Hour), RawSubject: own.Leaf.RawIssuer}
	dir := t.TempDir()
	der := must(x509.CreateCertificate(rand.Reader, template, template, own.Leaf.PublicKey, own.PrivateKey))
	check(os.WriteFile(filepath.Join(dir, pki.FileAuthority), encodeCertificate(der), 0o600))
	check(os.WriteFile(filepath.Join(dir, pki.FileAuthorityKey), encodeKey(own.PrivateKey.(crypto.Signer)), 0o600))
	thief := must(pki.OpenAuthority(dir, "shop"))
	if _, err := friend.Of(all[1].id).AcceptPublished(must(thief.SignRevoked([]byte("node:other")))); !errors.Is(err, pki.ErrNotSigned) {
		t.Errorf("its revocation list: got %v, want ErrNotSigned", err)
	}
	if err := friend.Of(all[1].id).Remember(must(thief.Issue(t.TempDir(), "admin", pki.Leaf{})).Raw); !errors.Is(err, identity.ErrStranger) {
		t.Errorf("its certificate: got %v, want ErrStranger", err)
	}
}

func TestRevocationOutlastsItsFile(t *testing.T) {
	editor, all := issuers(t, "node", "thief")
	node, dataDir := all[0], t.TempDir()
	path := filepath.Join(node.id.Dir(), charter.FileTrust)
	before := must(os.ReadFile(path))
	node.store.UseDataDir(dataDir)
	check(editor.Revoke("thief"))
	publish(editor, node)
	for i, accident := range []func() error{
		func() error { return os.WriteFile(path, before, 0o600) },
		func() error { return os.WriteFile(path, before[:100], 0o600) },
		func() error { return os.Remove(path) },
		func() error { return errors.Join(os.Remove(path), os.Mkdir(path, 0o700)) }, // makes the file unwritable
	} {
		check(accident())
		must(node.id.Reload())
		restarted := must(Open(t.Context(), Source{Dir: node.id.Dir(), DataDir: dataDir}))
		if err := friend.Of(restarted).Remember(all[1].id.Certificate().Raw); !errors.Is(err, identity.ErrRevoked) {
			t.Errorf("after accident %d: got %v, want ErrRevoked", i, err)
		}
	}
}

type recorded struct {
	net.Conn
	in io.Reader
}

func (r recorded) Read(b []byte) (int, error) { return r.in.Read(b) }
func (recorded) SetDeadline(time.Time) error  { return nil }

func FuzzGreeting(f *testing.F) {
	_, all := issuers(f, "node", "peer")
	_, strangers := issuers(f, "peer")
	node := all[0]
	fuzzing.Add(f, []byte(`{"knows":{"charter":"AAAA","lacks_key":true},"renew":{"clock":1,"for":"MAA="}}`))
	fuzzing.Add(f, must(json.Marshal(strangers[0].answer(f.Context(), strangers[0].id.Certificate(), hello{}))))
	f.Fuzz(func(t *testing.T, body []byte) {
		receive := func(into any) bool {
			framed := append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)
			return channel{conn: recorded{in: bytes.NewReader(framed)}}.receive(into, smallMessage) == nil
		}
		before := node.store.State().Digest()
		if h := new(hello); receive(h) {
			toMember, toStranger := node.answer(t.Context(), all[1].id.Certificate(), *h), node.answer(t.Context(), strangers[0].id.Certificate(), *h)
			if toMember.Knows == nil || !reflect.DeepEqual(toStranger, answer{Refusal: toStranger.Refusal}) {
				t.Errorf("a member got %+v and an unknown peer %+v, want an answer and only a refusal", toMember, toStranger)
			}
		}
		if u := new(update); receive(u) {
			node.mergeOffer(u.Bundle)
		}
		if a := new(answer); receive(a) {
			_ = node.mergeUpdate(a.Update)
		}
		if node.store.State().Digest() != before {
			t.Error("the charter has changed")
		}
	})
}

func TestForwardedRequestDoesNotFetchTheRegister(t *testing.T) {
	_, all := issuers(t, "seed", "issuer", "node")
	seed, issuer, node := all[0], all[1], all[2]
	seed.peers = []*stub{issuer}
	issuer.override = func(caller *x509.Certificate, h hello) answer {
		if h.Register {
			t.Error("the seed asks for the whole register")
		}
		return issuer.answer(t.Context(), caller, h)
	}
	r := renewal{Clock: time.Now().Unix(), For: node.id.Certificate().Raw}
	must(seed.askFor(t.Context(), Contact{Name: "issuer"}, node.store.NodeCert(), r))
}
