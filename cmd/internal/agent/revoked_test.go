package agent

import (
	"testing"

	"github.com/parley-mesh/parley/cluster"
)

func TestRefusalByOnePeerIsNotRevocation(t *testing.T) {
	revoked := cluster.Refusal{Node: "liar", Reason: `rejects this node's certificate: "it is revoked"`}
	if isRevoked(cluster.Stats{Alive: 2, Refusal: revoked}, false) {
		t.Error("a node that a member accepts counts as revoked")
	}
	if isRevoked(cluster.Stats{Alive: 1}, false) {
		t.Error("a node that is merely alone counts as revoked")
	}
}

func TestOnlyAHomeKeepsARevokedLeafReady(t *testing.T) {
	s := cluster.Stats{Alive: 2, Refusal: cluster.Refusal{Node: "hub", Reason: `rejects this node's certificate: "it is revoked"`}}
	if !isRevoked(s, true) {
		t.Error("a leaf that only its neighbor accepts is ready")
	}
	s.Leaves.Homes = 1
	if isRevoked(s, true) {
		t.Error("a leaf that a home accepts is not ready")
	}
}
