package trust

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/charter"
)

func (s *stub) greets(t *testing.T, other *stub) error {
	s.peers = []*stub{other}
	_, err := s.greet(t.Context(), Contact{Name: other.id.Name()}, hello{}, func(progress) {})
	return err
}

func TestUnknownCallerBringsANewerCharter(t *testing.T) {
	desk, all := issuers(t, "server", "thief")
	server, thief := all[0], all[1]
	check(desk.Revoke("thief"))
	laptop := founded(t, desk, "laptop")

	if err := laptop.greets(t, server); err != nil {
		t.Errorf("the first greeting: %v", err)
	}
	if err := thief.greets(t, server); err == nil || server.holder.State().LacksGossipKey() || len(server.spread) == 0 {
		t.Errorf("the thief's greeting: %v; the server has spread %d changes", err, len(server.spread))
	}
}

// call opens a greeting at a node, and returns the result of Admit on a channel.
func call(t *testing.T, from, to *stub, reserve func(int) bool) (channel, <-chan error) {
	near, far := net.Pipe()
	t.Cleanup(func() { _ = near.Close() })
	configOf := func(s *stub) *tls.Config {
		config := s.id.TLS()
		config.NextProtos, config.VerifyConnection, config.InsecureSkipVerify = []string{Protocol}, nil, true
		return config
	}
	admitted := make(chan error, 1)
	go func() {
		defer far.Close()
		conn := tls.Server(far, configOf(to))
		check(conn.Handshake())
		admitted <- to.Admit(conn, reserve)
	}()
	return channel{conn: tls.Client(near, configOf(from))}, admitted
}

func TestStrangerLearnsAndChangesNothing(t *testing.T) {
	_, all := issuers(t, "server")
	_, strangers := issuers(t, "stranger")
	server, stranger := all[0], strangers[0]
	file := filepath.Join(server.id.Dir(), charter.FileTrust)
	state, stored := server.holder.State(), must(os.Stat(file))

	c, admitted := call(t, stranger, server, nil)
	var first, receipt answer
	check(errors.Join(c.send(hello{Knows: stranger.knowledge()}), c.receive(&first, smallMessage)))
	foreign := update{Bundle: stranger.holder.State().Beyond(nil)}
	check(errors.Join(c.send(foreign), c.receive(&receipt, smallMessage)))

	want := answer{Refusal: first.Refusal, Knows: &knowledge{Charter: first.Knows.Charter, Lists: stranger.knowledge().Lists}}
	if !bytes.Equal(must(json.Marshal(first)), must(json.Marshal(want))) || len(bytes.Trim(first.Knows.Charter, "\x00")) > 0 || receipt.Knows != nil {
		t.Errorf("the stranger is told %+v, and then %+v", first, receipt)
	}
	if err := <-admitted; err == nil || server.holder.State() != state || !os.SameFile(stored, must(os.Stat(file))) {
		t.Errorf("the stranger is admitted, or has changed the state or its file: %v", err)
	}
}

func TestStrangersUpdateIsBounded(t *testing.T) {
	_, all := issuers(t, "server")
	_, strangers := issuers(t, "stranger")
	for size, wantReserved := range map[uint32]int{MaxStrangerUpdate + 1: 0, MaxStrangerUpdate: MaxStrangerUpdate} {
		reserved := 0
		c, admitted := call(t, strangers[0], all[0], func(size int) bool {
			reserved += size
			return false
		})
		check(errors.Join(c.send(hello{Knows: strangers[0].knowledge()}), c.receive(new(answer), smallMessage)))
		check(binary.Write(c.conn, binary.BigEndian, size))
		if err := <-admitted; err == nil || reserved != wantReserved {
			t.Errorf("%d bytes are announced, and %d are reserved: %v", size, reserved, err)
		}
	}
}

func TestRevokedCallerMaySendNoUpdate(t *testing.T) {
	desk, all := issuers(t, "server", "thief")
	check(desk.Revoke("thief"))
	publish(desk, all[0])
	c, _ := call(t, all[1], all[0], nil)
	var a answer
	check(errors.Join(c.send(hello{Knows: all[1].knowledge()}), c.receive(&a, smallMessage)))
	if a.Knows != nil || !a.Refusal.Final {
		t.Errorf("the answer is %+v", a)
	}
}

func TestCharterIsNotSentToAStrangerThatAsksForIt(t *testing.T) {
	_, all := issuers(t, "laptop")
	_, strangers := issuers(t, "impostor")
	laptop, impostor := all[0], strangers[0]
	impostor.override = func(*x509.Certificate, hello) answer {
		return answer{Refusal: refusalOf(charter.ErrUnknownGrant), Knows: new(knowledge)}
	}
	if err := laptop.greets(t, impostor); !errors.As(err, new(*Refusal)) { // an update would fail at the closed pipe
		t.Errorf("the greeting ends with %v", err)
	}
}

func TestRebuiltServerAndLaterNodeAcceptEachOther(t *testing.T) {
	signer := charter.AuthorityOf(must(identity.NewAuthority("shop", identity.AuthorityConfig{})))
	desk, restored := charter.NewDesk(signer), charter.NewDesk(signer)
	check(restored.Learn(must(Found(desk, t.TempDir(), "server", nil))))
	check(desk.Revoke("thief"))
	laptop := founded(t, desk, "laptop")

	dir := t.TempDir()
	check(restored.Revoke("server"))
	must(Rebuild(restored, dir, "server", nil, nil))
	check(restored.Revoke("other"))
	publish(restored, loaded(t, dir)) // the introduction must outlast a rewrite of the file
	server := loaded(t, dir)

	if err := laptop.greets(t, server); err != nil {
		t.Fatal(err)
	}
	mine, theirs := laptop.holder.State(), server.holder.State()
	if !theirs.Revokes("thief", "1") || mine.GossipKey() == nil || !bytes.Equal(mine.GossipKey(), theirs.GossipKey()) {
		t.Error("they do not have the same revocations and gossip key")
	}
}
