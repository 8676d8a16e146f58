package agent

import (
	"testing"

	"github.com/parley-mesh/parley/cluster"
)

func TestOnePeersWordShutsNoMemberOut(t *testing.T) {
	revoked := cluster.Refusal{Node: "liar", Reason: `rejects this node's certificate: "it is revoked"`}
	if isRevoked(cluster.Stats{Alive: 2, Refusal: revoked}) {
		t.Error("a node that a member accepts is shut out")
	}
	if isRevoked(cluster.Stats{Alive: 1}) {
		t.Error("a node that is only alone is shut out")
	}
}
