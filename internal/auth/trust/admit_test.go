package trust

import (
	"bytes"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func (s *stub) greets(t *testing.T, other *stub) error {
	s.peers = []*stub{other}
	_, err := s.greet(t.Context(), Contact{Name: other.id.Name()}, hello{}, func(progress) {})
	return err
}

func TestUnknownCallerBringsANewerCharter(t *testing.T) {
	editor, all := issuers(t, "server", "thief")
	server, thief := all[0], all[1]
	check(editor.Revoke("thief"))
	laptop := newIssuer(t, editor, "laptop")

	if err := laptop.greets(t, server); err != nil {
		t.Errorf("the first greeting: %v", err)
	}
	if err := thief.greets(t, server); err == nil || server.store.State().LacksGossipKey() || len(server.spread) == 0 {
		t.Errorf("the thief's greeting: got %v and %d broadcasts, want a refusal and the new charter broadcast", err, len(server.spread))
	}
}

func TestUnknownCallerBringsTheLargestCharter(t *testing.T) {
	testwait.Heavy(t)
	editor, all := issuers(t, "server")
	for i := range testwait.Size(500, charter.MaxGrants-2) {
		must(editor.Invite(charter.Terms{Name: fmt.Sprintf("worker-%d-*", i), Tags: map[string]string{"role": "worker"}}))
	}
	must(editor.SetPolicy([]byte("node:* * *\n#" + strings.Repeat("x", charter.MaxPolicy-20))))
	if err := newIssuer(t, editor, "laptop").greets(t, all[0]); err != nil {
		t.Error(err)
	}
}

// call connects to a node with the greeting protocol. The Go channel receives Admit's result once the node has finished
// serving the connection.
func call(t *testing.T, own *tls.Config, to *stub) (channel, <-chan error) {
	near, far := net.Pipe()
	t.Cleanup(func() { _ = near.Close() })
	unchecked := func(config *tls.Config) *tls.Config {
		config.NextProtos, config.VerifyConnection, config.InsecureSkipVerify = []string{Protocol}, nil, true
		return config
	}
	admitted := make(chan error, 1)
	go func() {
		defer far.Close()
		conn := tls.Server(far, unchecked(to.id.TLS()))
		check(conn.Handshake())
		err := to.Admit(conn)
		if err == nil {
			_ = to.Serve(t.Context(), conn, func(int) bool {
				t.Error("the caller used the memory budget of the members")
				return false
			})
		}
		admitted <- err
	}()
	return channel{conn: tls.Client(near, unchecked(own))}, admitted
}

// nonMembers returns a server, and TLS configurations for two callers that are not members but may send it a charter.
func nonMembers(t *testing.T) (server *stub, callers map[string]*tls.Config) {
	editor, all := issuers(t, "server")
	_, strangers := issuers(t, "stranger")
	expired := must(editor.Invite(charter.Terms{Name: "w-*"}))
	publish(editor, all...)
	key := must(newKey(t.TempDir()))
	request := expired.Apply("w-1", charter.KeyOf(key.Public()))
	return all[0], map[string]*tls.Config{
		"stranger":           strangers[0].id.TLS(),
		"expired invitation": {Certificates: []tls.Certificate{{Certificate: [][]byte{request.DER()}, PrivateKey: key}}},
	}
}

// claimsACharter is a hello that claims to have a charter, so that the server asks the caller to send it.
var claimsACharter = hello{Knows: knowledge{Charter: charter.Summary{1}}}

func TestUnknownPeerLearnsAndChangesNothing(t *testing.T) {
	server, callers := nonMembers(t)
	_, foreign := issuers(t, "foreign")
	file := filepath.Join(server.id.Dir(), charter.FileTrust)
	state, stored := server.store.State(), must(os.Stat(file))
	for name, own := range callers {
		c, done := call(t, own, server)
		var first, receipt answer
		check(errors.Join(c.send(claimsACharter), c.receive(&first, smallMessage)))
		check(errors.Join(c.send(update{Bundle: foreign[0].store.State().MissingFrom(nil)}), c.receive(&receipt, smallMessage)))
		<-done

		wantFirst := answer{Refusal: first.Refusal, Knows: &knowledge{Charter: make(charter.Summary, len(first.Knows.Charter))}}
		if !reflect.DeepEqual(first, wantFirst) || receipt.Refusal == nil || !reflect.DeepEqual(receipt, answer{Refusal: receipt.Refusal}) {
			t.Errorf("%s: got %+v and then %+v, want only refusals", name, first, receipt)
		}
		if server.store.State() != state || !os.SameFile(stored, must(os.Stat(file))) {
			t.Errorf("%s: it has changed the state or its file", name)
		}
	}
}

func TestOfferFromAnUnknownPeerIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, callers := nonMembers(t)
		announce := func(own *tls.Config, size uint32) <-chan error {
			c, done := call(t, own, server)
			check(errors.Join(c.send(claimsACharter), c.receive(new(answer), smallMessage)))
			check(binary.Write(c.conn, binary.BigEndian, size))
			synctest.Wait()
			return done
		}
		for name, own := range callers {
			start := time.Now()
			<-announce(own, maxOffer+1)
			largest := announce(own, maxOffer)
			<-announce(own, maxOffer) // rejected immediately, because the previous offer used up this address's quota
			if time.Since(start) > 0 || len(largest) > 0 {
				t.Errorf("%s: an offer beyond the limits is awaited, or one within them is not", name)
			}
			<-largest
			if held := server.offers.bytes.Taken(); time.Since(start) != offerTime || held > 0 {
				t.Errorf("%s: a silent offer ended after %v with %d bytes reserved, want offerTime and 0", name, time.Since(start), held)
			}
		}
	})
}

func TestOfferOfEmptyValuesIsRejected(t *testing.T) {
	text := `{"editions":[{}` + strings.Repeat(",{}", 10_000) + `]}`
	if err := charter.Decode([]byte(text), new(update)); err == nil {
		t.Error("it is decoded, which takes a hundred times its size")
	}
}

func TestRevokedIssuerCannotMakeTheClusterGossip(t *testing.T) {
	editor, all := issuers(t, "server", "thief")
	server, thief := all[0], all[1]
	check(editor.Revoke("thief"))
	publish(editor, server)
	key := must(thief.id.TLS().GetCertificate(nil)).PrivateKey.(crypto.Signer)
	renewal := must(thief.store.State().Issue(server.store.NodeCert(), key, time.Now()))

	server.spread = nil
	server.mergeOffer(charter.Bundle{NodeCerts: [][]byte{renewal.Bytes()}})
	if len(server.spread) > 0 {
		t.Error("its renewal of another node's certificate goes to all members")
	}
}

func TestRevokedCallerMaySendNoUpdate(t *testing.T) {
	editor, all := issuers(t, "server", "thief")
	check(editor.Revoke("thief"))
	publish(editor, all[0])
	c, _ := call(t, all[1].id.TLS(), all[0])
	var a answer
	check(errors.Join(c.send(hello{Knows: all[1].knowledge()}), c.receive(&a, smallMessage)))
	if a.Knows != nil || !a.Refusal.Final {
		t.Errorf("got the answer %+v, want a final refusal", a)
	}
}

func TestCharterIsNotSentToAnUnknownPeer(t *testing.T) {
	_, all := issuers(t, "laptop")
	_, strangers := issuers(t, "impostor")
	laptop, impostor := all[0], strangers[0]
	impostor.override = func(*x509.Certificate, hello) answer {
		return answer{Refusal: refusalOf(charter.ErrUnknownGrant), Knows: new(knowledge)}
	}
	if err := laptop.greets(t, impostor); !errors.As(err, new(*Refusal)) { // sending the charter would cause a closed-pipe error instead
		t.Errorf("got %v, want a Refusal", err)
	}
}

func TestRebuiltServerAndLaterNodeAcceptEachOther(t *testing.T) {
	signer := must(pki.NewAuthority("shop", pki.AuthorityConfig{})).Signer()
	editor, restored := charter.NewEditor(signer), charter.NewEditor(signer)
	check(restored.Merge(must(Create(editor, t.TempDir(), "server", nil))))
	check(editor.Revoke("thief"))
	laptop := newIssuer(t, editor, "laptop")

	dir := t.TempDir()
	check(restored.Revoke("server"))
	must(Rebuild(restored, dir, "server", nil, nil))
	check(restored.Revoke("other"))
	publish(restored, loaded(t, dir)) // the introduction must outlast a rewrite of the file
	server := loaded(t, dir)

	if err := laptop.greets(t, server); err != nil {
		t.Fatal(err)
	}
	mine, theirs := laptop.store.State(), server.store.State()
	if !theirs.Revokes("thief", "1") || mine.GossipKey() == nil || !bytes.Equal(mine.GossipKey(), theirs.GossipKey()) {
		t.Error("they do not have the same revocations and gossip key")
	}
}
