package cluster

import (
	"testing"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A type that embeds a Node must use the node's network, or it would escape a simulation. It may override the gossip
// methods, though, so the shortcut that skips state exchanges must not apply to it.
func TestEmbeddingTypeInheritsOnlyTheNetwork(t *testing.T) {
	n := &Node{settings: new(settings)}
	friend.Of(n).n = n
	network := new(simnet.Process)
	n.settings.wired().Network = network
	embedding := struct{ *Node }{n}

	if wiring.NodeOf(embedding).Network() != network {
		t.Error("the embedding type has another network")
	}
	if _, ok := friend.AsExact[wiring.GossipDigester](embedding); ok {
		t.Error("the embedding type gets the digest shortcut")
	}
	if _, ok := friend.AsExact[wiring.GossipDigester](n); !ok {
		t.Error("the node itself does not get the digest shortcut")
	}
}

func TestOnlyAKeyringItselfReportsChanges(t *testing.T) {
	if _, ok := friend.AsExact[wiring.KeyWatcher](new(Keyring)); !ok {
		t.Error("a zero Keyring does not report changes")
	}
	if _, ok := friend.AsExact[wiring.KeyWatcher](new(struct{ *Keyring })); ok {
		t.Error("a fake that embeds a nil Keyring reports changes")
	}
}
