package trust

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/friend"
)

func TestPublishReportsWhichMembersConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, all := issuers(t, "publisher", "member", "revoked")
		publisher, member, revoked := all[0], all[1], all[2]
		publisher.peers, publisher.cfg.Grace = all[1:], time.Second
		check(ca.Revoke("revoked"))
		signed := must(ca.Sign())

		if _, err := revoked.Publish(t.Context(), signed); !errors.Is(err, ErrRevokesPublisher) {
			t.Errorf("publishing through the revoked node: got %v, want ErrRevokesPublisher", err)
		}
		reports := must(publisher.Publish(t.Context(), signed)).Nodes
		if len(reports) != 2 || !reports[0].Confirmed || reports[1].Confirmed {
			t.Errorf("got %+v, want only the member to confirm", reports)
		}
		if err := friend.Of(member.id).Remember(revoked.id.Certificate().Raw); !errors.Is(err, identity.ErrRevoked) {
			t.Errorf("the member's check of the revoked certificate: got %v, want ErrRevoked", err)
		}
	})
}

// keyRecorder is a node that also records the gossip keys that it accepts but does not send with.
type keyRecorder struct {
	*stub
	secondary [][]byte
}

func (r *keyRecorder) SetGossipKeys(primary GossipKey, secondary [][]byte) {
	r.key, r.secondary = primary, secondary
}

func TestPublishedGossipKeyIsRotatedInThreeSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, all := issuers(t, "node", "peer")
		node := &keyRecorder{stub: all[0]}
		node.node, node.peers = node, all[1:]
		expect := func(step string, primary []byte, secondary ...[]byte) {
			t.Helper()
			node.apply()
			if !bytes.Equal(node.key.Secret, primary) || !slices.EqualFunc(node.secondary, secondary, bytes.Equal) {
				t.Errorf("%s: got %x and %x, want %x and %x", step, node.key.Secret, node.secondary, primary, secondary)
			}
		}
		time.Sleep(time.Hour)
		oldKey := node.key.Secret
		ca.ReplaceGossipKey()
		publish(ca, node.stub)
		newKey := ca.State().GossipKey()

		expect("accept the new key", oldKey, newKey)
		time.Sleep(node.settleTime())
		expect("send with the new key", newKey, oldKey)
		time.Sleep(5 * node.settleTime())
		expect("drop the old key", newKey)
	})
}

func (s *stub) hasSpreadAnEdition() bool {
	return slices.ContainsFunc(s.spread, func(change []byte) bool {
		b := must(charter.ParseBundle(change))
		return len(b.Editions) > 0 || b.Delta != nil
	})
}

type dialCounter struct {
	*stub
	leafDials atomic.Int64
}

func (d *dialCounter) Dial(ctx context.Context, to Contact) (net.Conn, error) {
	if to.Leaf {
		d.leafDials.Add(1)
	}
	return d.stub.Dial(ctx, to)
}

func TestHomesConfirmTenThousandLeavesInBulk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, all := issuers(t, "s1", "s2", "s3")
		publisher := &dialCounter{stub: all[0]}
		publisher.node, publisher.peers, publisher.cfg.Timeout = publisher, all[1:], 2*time.Second
		publisher.spread = nil
		former := positionOf(ca.State())
		check(ca.Revoke("other"))
		signed := must(ca.Sign())
		current := positionOf(ca.State())

		// The confirmations are spread over a period longer than the per-node timeout. Leaf 0 never confirms, leaf 1
		// sends nothing at all, and leaf 2 confirms to only one home.
		const leaves, spread = 10_000, 20 * time.Second
		for i := range leaves {
			name := fmt.Sprint("dev-", i)
			m := Member{Name: name, Leaf: true, Key: name + "~1", Alive: true}
			for j, home := range []*stub{all[i%3], all[(i+1)%3]} {
				m.Homes = append(m.Homes, home.id.Name())
				link := home.AddLeaf(Leaf{Key: m.Key, Send: func([]byte) {}})
				if i != 1 {
					check(link.Receive(former.message(msgPosition)))
				}
				if i > 2 || i == 2 && j == 0 {
					time.AfterFunc(spread*time.Duration(i)/leaves, func() { check(link.Receive(current.message(msgPosition))) })
				}
			}
			publisher.listedLeaves = append(publisher.listedLeaves, m)
		}

		var unconfirmed []string
		for _, r := range must(publisher.Publish(t.Context(), signed)).Nodes {
			if !r.Confirmed {
				unconfirmed = append(unconfirmed, r.Name+": "+r.Error)
			}
		}
		want := fmt.Sprintf("[dev-0: %v dev-1: no such peer dev-2: no such peer]", errNotConfirmed)
		if got := fmt.Sprint(unconfirmed); got != want {
			t.Errorf("got the unconfirmed nodes %.300s, want %s", got, want)
		}
		if dials := publisher.leafDials.Load(); dials != 2*3 {
			t.Errorf("the publisher has dialed leaves %d times, want three attempts for each of two", dials)
		}
		if publisher.hasSpreadAnEdition() {
			t.Error("the publisher has also spread the edition to members that have confirmed it")
		}
	})
}

func TestGreetingFallsBackToTheWholeEdition(t *testing.T) {
	ca, all := issuers(t, "behind", "ahead")
	behind, ahead := all[0], all[1]
	check(ca.Revoke("other"))
	publish(ca, ahead)
	var deltas, editions int
	ahead.override = func(caller *x509.Certificate, h hello) answer {
		a := ahead.answer(t.Context(), caller, h)
		editions += len(a.Update.Editions)
		if d := a.Update.Delta; d != nil {
			deltas++
			a.Update.Delta = &charter.Delta{To: d.To, Entries: []byte("{}"), Signature: d.Signature}
		}
		return a
	}
	behind.peers = all[1:]
	_, err := behind.greet(t.Context(), Contact{Name: "ahead"}, hello{}, func(progress) {})
	if err != nil || deltas != 1 || editions != 1 || behind.store.State().Digest() != ca.State().Digest() {
		t.Errorf("got %d deltas, %d editions and %v, want 1, 1 and nil", deltas, editions, err)
	}
}

func TestOutdatedNodeDoesNotSendItsEdition(t *testing.T) {
	ca, all := issuers(t, "behind", "ahead")
	check(ca.Revoke("other"))
	publish(ca, all[1])
	if a := all[0].answer(t.Context(), all[1].id.Certificate(), hello{Knows: all[1].knowledge()}); !a.Update.IsZero() {
		t.Errorf("it sent %d editions, want 0", len(a.Update.Editions))
	}
}

func TestPublishedEditionIsNotSpreadAgain(t *testing.T) {
	ca, all := issuers(t, "publisher", "member")
	all[0].peers, all[1].spread = all[1:], nil
	check(ca.Revoke("other"))
	must(all[0].Publish(t.Context(), must(ca.Sign())))
	if all[1].hasSpreadAnEdition() || all[1].store.State().Digest() != ca.State().Digest() {
		t.Errorf("the member broadcast %d changes, want the edition applied and not broadcast", len(all[1].spread))
	}
}
