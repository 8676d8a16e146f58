package trust

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/await"
)

// trickle sends a response of the maximum size at the slowest rate allowed.
func (s *stub) trickle(conn net.Conn) {
	_ = conn.SetDeadline(time.Time{})
	err := binary.Write(conn, binary.BigEndian, uint32(charter.MaxBundle))
	for err == nil && await.Sleep(s.ctx, chunkTimeout-time.Second) {
		if _, err = conn.Write(make([]byte, chunkSize)); err == nil {
			s.trickled.Add(1)
		}
	}
}

// running is a stub whose Manager may start goroutines. Every address leads to its first peer.
type running struct {
	*stub
	foreign atomic.Uint64
}

func run(s *stub) *running {
	r := &running{stub: s}
	s.node, s.cfg.Timeout, s.cfg.Grace = r, 2*time.Second, time.Second/2
	return r
}

func (r *running) Go(f func()) bool {
	go f()
	return true
}

func (r *running) ForeignPackets() uint64 { return r.foreign.Load() }

func (r *running) Dial(ctx context.Context, _ Contact) (net.Conn, error) {
	return r.stub.Dial(ctx, Contact{Name: r.peers[0].id.Name()})
}

func TestSlowIssuerIsSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		editor, all := issuers(t, "a", "b", "node")
		check(editor.SetIssuer("node", false))
		publish(editor, all...)
		thief, honest, node := all[0], all[1], all[2]
		node.peers = all[:2]
		if node.issuersFor("node")[0].Name == "b" {
			thief, honest = honest, thief
		}
		thief.trickles, honest.peers = true, []*stub{thief}
		start := time.Now()
		if _, err := node.requestCert(t.Context(), nil); err != nil || time.Since(start) > time.Minute {
			t.Errorf("a running node, after %v: got %v, want a certificate within a minute", time.Since(start), err)
		}
		// Renewal must also succeed through a seed that is not an issuer and forwards the request.
		if _, err := node.serveRenewal(t.Context(), node.id.Certificate(), renewal{Clock: time.Now().Unix()}); err != nil {
			t.Errorf("through a seed: %v", err)
		}
	})
}

func TestSlowMemberDelaysNoGossipKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		editor, all := issuers(t, "node", "thief")
		node := run(all[0])
		node.peers, all[1].trickles = all[1:], true
		node.foreign.Add(1) // a foreign packet makes the node greet the thief
		node.Start()
		synctest.Wait()
		check(editor.Revoke("thief"))
		publish(editor, node.stub)
		time.Sleep(2 * node.settleTime())
		node.ring.mu.Lock()
		defer node.ring.mu.Unlock()
		if !bytes.Equal(node.key.Secret, editor.State().GossipKey()) {
			t.Error("the node still sends with the thief's key")
		}
	})
}

func TestSlowUnknownPeerGetsBoundedTimeAndMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, all := issuers(t, "node")
		_, strangers := issuers(t, "stranger")
		node := run(all[0])
		node.peers, strangers[0].trickles = strangers, true
		addr := netip.MustParseAddrPort("192.0.2.1:7946")
		time.AfterFunc(time.Second, func() { node.Consult(addr) })
		time.AfterFunc(chunkTimeout+time.Second, func() {
			if read := strangers[0].trickled.Load(); read != 1 {
				t.Errorf("%d large answers were read concurrently, want 1", read)
			}
		})

		start := time.Now()
		var held time.Duration
		err := node.Greet(t.Context(), addr, func() { held = time.Since(start) })
		if held > chunkTimeout || time.Since(start) > maxGreeting {
			t.Errorf("the peer delayed the join for %v and the greeting for %v, want both bounded: %v", held, time.Since(start), err)
		}
		if !node.reserveLargeAnswer(t.Context(), "") {
			t.Error("the reservation for a large answer was not released")
		}
	})
}

func TestIssuerCannotHideANodeFromTheCA(t *testing.T) {
	editor, all := issuers(t, "thief", "member", "command")
	thief, member, command := all[0], all[1], all[2]
	check(editor.SetIssuer("member", false))
	check(editor.SetIssuer("command", false))
	i := must(editor.Invite(charter.Terms{Name: "laptop", Until: time.Now().Add(time.Hour)}))
	publish(editor, all...)
	public, _, _ := ed25519.GenerateKey(nil)
	_, updates, err := thief.store.Issue(i.Apply("laptop", charter.KeyOf(public)))
	check(errors.Join(err, member.mergeUpdate(update{Bundle: updates})))

	thief.override = func(_ *x509.Certificate, h hello) answer { return answer{Knows: &h.Knows} }
	command.peers = all[:2]
	check(editor.Merge(command.Read(t.Context()).Bundle))
	must(editor.Sign())
	if len(editor.State().Charter().Grants[i.Grant()].Keys) != 1 {
		t.Error("the CA considers the invitation unused, and would close it")
	}
}

func TestOneMemberCannotImposeAGossipKey(t *testing.T) {
	dir := t.TempDir()
	must(must(pki.NewAuthority("shop", pki.AuthorityConfig{})).Issue(dir, "command", pki.Leaf{}))
	command := new(stub)
	command.Manager = New(t.Context(), Config{Node: command, Identity: must(identity.Load(dir)), Gate: gate.New(), Observer: true})
	key := func(n byte) GossipKey { return GossipKey{bytes.Repeat([]byte{n}, 32), time.Unix(int64(n), 0)} }
	const own, rotated, lie = 1, 2, 3
	for _, c := range []struct {
		answers []byte
		want    byte
	}{
		{[]byte{rotated}, rotated},
		{[]byte{own, rotated, rotated}, rotated},
		{[]byte{lie, own}, own},
		{[]byte{lie, rotated, rotated}, rotated},
	} {
		var answers []attempt
		for _, n := range c.answers {
			answers = append(answers, attempt{outcome: outcome{answer: answer{Gossip: key(n)}}})
		}
		command.key = key(own)
		if command.ring.adoptMajority(answers); command.key.Secret[0] != c.want {
			t.Errorf("from the keys %v it chose %d, want %d", c.answers, command.key.Secret[0], c.want)
		}
	}
}
