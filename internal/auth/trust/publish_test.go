package trust

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/identity"
)

func TestPublishReportsWhichMembersConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, all := issuers(t, "publisher", "member", "revoked")
		publisher, member, revoked := all[0], all[1], all[2]
		publisher.peers, publisher.cfg.Grace = all[1:], time.Second
		check(ca.Revoke("revoked"))
		signed := must(ca.Sign())

		if _, err := revoked.Publish(t.Context(), signed); !errors.Is(err, ErrRevokesPublisher) {
			t.Errorf("publishing through the revoked node: %v", err)
		}
		reports := must(publisher.Publish(t.Context(), signed)).Nodes
		if len(reports) != 2 || !reports[0].Confirmed || reports[1].Confirmed {
			t.Errorf("got %+v, want only the member to confirm", reports)
		}
		if err := member.id.Remember(revoked.id.Certificate().Raw); !errors.Is(err, identity.ErrRevoked) {
			t.Errorf("the member checks the revoked certificate: %v", err)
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
