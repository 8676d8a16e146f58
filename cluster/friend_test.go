package cluster

import (
	"testing"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A type that embeds a Node must use the node's network, or it would escape a simulation.
func TestEmbeddingTypeInheritsTheNetwork(t *testing.T) {
	n := &Node{settings: new(settings)}
	friend.Of(n).n = n
	network := new(simnet.Process)
	n.settings.wired().Network = network
	embedding := struct{ *Node }{n}

	if wiring.NodeOf(embedding).Network() != network {
		t.Error("the embedding type has another network")
	}
}
