package broadcast

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// certified adds members with certificates and without Broadcasters. policy applies to the first member.
func (n *network) certified(t *testing.T, policy string, names ...string) (nodes []*fakeNode) {
	t.Helper()
	a, err := pki.NewAuthority("town", pki.AuthorityConfig{})
	if err != nil {
		t.Fatal(err)
	}
	for i, name := range names {
		dir := filepath.Join(t.TempDir(), name)
		if _, err := a.Issue(dir, name, pki.Leaf{}); err != nil {
			t.Fatal(err)
		}
		if i == 0 && policy != "" {
			if err := os.WriteFile(filepath.Join(dir, pki.FilePolicy), []byte(policy), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		f := n.member(name)
		if f.id, err = identity.Load(dir); err != nil {
			t.Fatal(err)
		}
		nodes = append(nodes, f)
	}
	return nodes
}

// asCallerOf returns the context with which a real Messenger would deliver a message from f to another node.
func (f *fakeNode) asCallerOf(ctx context.Context, to *fakeNode) context.Context {
	if f.id == nil || to.id == nil {
		return ctx
	}
	_, self, _ := identity.PeerOf(f.id.Certificate()) // Load has checked it
	return access.WithCaller(ctx, access.Caller{Receiver: to.id, Peer: self.String()})
}

// The sender of a message is authenticated, even if other nodes relay the message.
func TestProvenNames(t *testing.T) { synctest.Test(t, provenNames) }

func provenNames(t *testing.T) {
	n := newNetwork(t)
	nodes := n.certified(t, "", "node1", "node2", "node3")
	nodes[2].mailbox = false
	for _, f := range nodes {
		f.open(f.got, Config{})
	}
	if _, err := nodes[0].all.Reliable(t.Context(), "x", []byte("y")); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	n.partitioned = func(a, b string) bool { return a != "node2" && b != "node2" } // node3 gets the message through node2
	if err := nodes[0].all.BestEffort("x", bytes.Repeat([]byte("x"), MaxGossip)); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Second)
	for _, f := range nodes[1:] {
		if len(f.got.bodies()) != 2 {
			t.Fatalf("%s got %d messages, want 2", f.name, len(f.got.bodies()))
		}
		for _, m := range f.got.msgs {
			if m.From != "node1" || !m.Proven {
				t.Errorf("%s: got From %s and Proven %v, want node1 and true", f.name, m.From, m.Proven)
			}
		}
	}
}

// A member or a holder of the gossip key cannot forge, alter or replay another node's message, or suppress it by
// taking its ID.
func TestForgedGossip(t *testing.T) { synctest.Test(t, forgedGossip) }

func forgedGossip(t *testing.T) {
	n := newNetwork(t)
	nodes := n.certified(t, "", "node1", "node2", "node3")
	honest, mallory, victim := nodes[0], nodes[1], nodes[2]
	honest.open(honest.got, Config{})
	victim.open(victim.got, Config{})
	victim.mailbox = true

	now := uint64(time.Now().UnixNano())
	envelope := func(from string, id codec.ID) []byte {
		env := wirefmt.Envelope{Kind: codec.KindGossip, ID: id, From: from, Topic: "x", Body: []byte("lie")}
		b, err := env.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	sign := func(text []byte) []byte {
		seal, err := mallory.id.Seal(purpose, text)
		if err != nil {
			t.Fatal(err)
		}
		return wirefmt.AppendSealed(nil, seal, text)
	}
	good, err := honest.all.sign(envelope("node1", wirefmt.NewID(honest.instance, now)))
	if err != nil {
		t.Fatal(err)
	}
	changed := bytes.Clone(good)
	changed[len(changed)-1]++
	old := sign(envelope("node2", wirefmt.NewID(mallory.instance, now-uint64(time.Hour))))
	for name, payload := range map[string][]byte{
		"not signed":                 envelope("node1", wirefmt.NewID(honest.instance, now+1)),
		"signed by another":          sign(envelope("node1", wirefmt.NewID(honest.instance, now+1))),
		"changed":                    changed,
		"an hour old":                old,
		"signed for another purpose": nil,
	} {
		if payload == nil {
			text := envelope("node2", wirefmt.NewID(mallory.instance, now))
			seal, err := mallory.id.Seal("relayed message", text)
			if err != nil {
				t.Fatal(err)
			}
			payload = wirefmt.AppendSealed(nil, seal, text)
		}
		before := victim.all.Stats().Malformed
		victim.post(payload)
		if after := victim.all.Stats(); after.Malformed != before+1 || after.GossipReceived != 0 || after.Skipped != 0 {
			t.Errorf("%s: got stats %+v, want the message counted as malformed and not received", name, after)
		}
	}
	// mallory signs a message under its own name with the ID of an honest message. The honest message must still be
	// delivered.
	victim.post(sign(envelope("node2", wirefmt.NewID(honest.instance, now))))
	victim.post(good)
	victim.post(good)
	synctest.Wait()
	if len(victim.got.bodies()) != 2 {
		t.Fatalf("got %d messages, want 2", len(victim.got.bodies()))
	}
	if s := victim.all.Stats(); s.GossipReceived != 2 || s.GossipDuplicates != 1 {
		t.Errorf("got stats %+v, want 2 received and 1 duplicate", s)
	}
	// Once its ID has been evicted, a replayed message is still rejected.
	for i := range uint64(2 * maxSpans) {
		victim.all.ledger.add(&arrival{env: wirefmt.Envelope{From: "node1", ID: wirefmt.NewID(honest.instance, now+2+2*i)}})
	}
	victim.post(good)
	if s := victim.all.Stats(); s.GossipReceived != 2 {
		t.Error("a replayed message was accepted after its ID was evicted")
	}
}

// Signed gossip that is replayed after some minutes is rejected, however long the node has been running. A sender
// whose clock is slightly behind is accepted, even right after a start.
func TestOldSignedGossipIsRejected(t *testing.T) { synctest.Test(t, testOldSignedGossipIsRejected) }

func testOldSignedGossipIsRejected(t *testing.T) {
	n := newNetwork(t)
	nodes := n.certified(t, "", "node1", "node2")
	sender, victim := nodes[0], nodes[1]
	sender.open(sender.got, Config{})
	var log bytes.Buffer
	victim.open(victim.got, Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	signedAgo := func(body string, ago time.Duration) []byte {
		env := wirefmt.Envelope{
			Kind: codec.KindGossip, ID: wirefmt.NewID(sender.instance, uint64(time.Now().Add(-ago).UnixNano())),
			From: "node1", Topic: "x", Body: []byte(body),
		}
		payload, err := sender.all.sign(encode(t, env))
		if err != nil {
			t.Fatal(err)
		}
		return payload
	}
	victim.post(signedAgo("from a clock that is behind", maxSkew))
	victim.post(signedAgo("and late", maxSkew+retention))
	synctest.Wait()

	replayed := signedAgo("stop the pumps", 0)
	time.Sleep(maxSkew + retention + 1)
	for range 100 {
		victim.post(replayed)
	}
	synctest.Wait()
	if got := victim.got.bodies(); !slices.Equal(got, []string{"and late", "from a clock that is behind"}) {
		t.Errorf("got %q, want only the two messages within the allowed skew", got)
	}
	if s := victim.all.Stats(); s.Old != 100 || s.Malformed != 100 {
		t.Errorf("got stats %+v, want Old 100 and Malformed 100", s)
	}
	if s := log.String(); strings.Count(s, "\n") != 1 || !strings.Contains(s, "sent 7m0s ago") {
		t.Errorf("got log %q, want one line with the message's age", s)
	}
}

// A node without a mailbox accepts a reliable message of any age, but only if it was signed for that node. Another
// recipient cannot replay its own copy.
func TestReliableMessageIsBoundToItsRecipient(t *testing.T) {
	synctest.Test(t, testReliableMessageIsBoundToItsRecipient)
}

func testReliableMessageIsBoundToItsRecipient(t *testing.T) {
	n := newNetwork(t)
	nodes := n.certified(t, "", "node1", "node2", "node3")
	sender, mallory, victim := nodes[0], nodes[1], nodes[2]
	for _, f := range nodes {
		f.mailbox = false
		f.open(f.got, Config{})
	}
	text := broadcastFrom(t, "node1", sender.instance, uint64(time.Now().UnixNano()), "late")
	time.Sleep(24 * time.Hour)
	for _, f := range []*fakeNode{mallory, victim} {
		payload, err := sender.all.sign(text, []byte(f.name))
		if err != nil {
			t.Fatal(err)
		}
		victim.post(payload)
		synctest.Wait()
		if got, want := len(victim.got.bodies()), map[*fakeNode]int{victim: 1}[f]; got != want {
			t.Errorf("handled %d messages signed for %s, want %d", got, f.name, want)
		}
	}
}

// The policy applies to both best-effort and reliable messages. A forbidden message is still kept for other nodes.
func TestBroadcastPolicy(t *testing.T) { synctest.Test(t, broadcastPolicy) }

func broadcastPolicy(t *testing.T) {
	n := newNetwork(t)
	nodes := n.certified(t, "node:node2 broadcast news\n", "node1", "node2")
	for _, f := range nodes {
		f.open(f.got, Config{})
	}
	strict, sender := nodes[0], nodes[1]
	if err := errors.Join(sender.all.BestEffort("other", []byte("a")), sender.all.BestEffort("news", []byte("b"))); err != nil {
		t.Fatal(err)
	}
	_, err := sender.all.Reliable(t.Context(), "other", []byte("c"))
	refused, ok := errors.AsType[*remoteError](err)
	if !ok || refused.status != wirefmt.StatusForbidden {
		t.Errorf("got %v, want StatusForbidden", err)
	}
	if _, err := sender.all.Reliable(t.Context(), "news", []byte("d")); err != nil {
		t.Error(err)
	}
	synctest.Wait()
	if !slices.Equal(strict.got.bodies(), []string{"b", "d"}) {
		t.Fatalf("got %q, want b and d", strict.got.bodies())
	}
	if s := strict.all.Stats(); s.Forbidden != 2 || s.RecentMessages != 2 {
		t.Errorf("got stats %+v, want Forbidden 2 and RecentMessages 2", s)
	}
}

func TestSenderIsToldThatItsClockIsBehind(t *testing.T) {
	// If the sender's clock is not behind, the old message is a replay, and the sender logs nothing.
	for behind, lines := range map[time.Duration]int{10 * time.Minute: 1, 0: 0} {
		synctest.Test(t, func(t *testing.T) {
			nodes := newNetwork(t).certified(t, "", "node1", "node2")
			sender, receiver := nodes[0], nodes[1]
			var log bytes.Buffer
			sender.open(nil, Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
			receiver.open(receiver.got, Config{})
			take, notices := sender.clock, 0
			sender.clock = func(ctx context.Context, from string, body []byte) ([]byte, error) {
				notices++
				theirs := binary.BigEndian.Uint64(body) + uint64(behind.Seconds())
				return take(ctx, from, binary.BigEndian.AppendUint64(nil, theirs))
			}
			payload, err := sender.all.sign(gossipFrom(t, "node1", sender.instance, uint64(time.Now().Add(-10*time.Minute).UnixNano()), "late"))
			if err != nil {
				t.Fatal(err)
			}
			for range 100 {
				receiver.post(payload)
			}
			synctest.Wait()
			if notices != 1 || strings.Count(log.String(), "peer=node2 behind=") != lines {
				t.Errorf("%v behind: got %d notices and log %q, want 1 notice and %d lines", behind, notices, log.String(), lines)
			}
		})
	}
}
