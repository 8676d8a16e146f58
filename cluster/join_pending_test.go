package cluster

import (
	"net/netip"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
)

func TestObserverHasNotJoinedUntilItsOnlyMemberAnswers(t *testing.T) {
	gone := start(t, "gone")
	addr := netip.MustParseAddrPort(gone.Addr())
	must(t, gone.Close())
	observer := start(t, "observer", asObserver)
	member := roster.New(addr, nil, wirefmt.Metadata{Name: "gone", Instance: 1, Epoch: 1}, nil)
	observer.roster.Lock()
	observer.roster.StoreLocked(member.With(roster.Alive))
	observer.roster.Unlock()

	if !observer.joiner.checkOnlyMember(t.Context()) {
		t.Error("the observer will not ask again")
	}
	if err := observer.contacts.checkJoined(); !wiring.IsNotJoined(err) {
		t.Errorf("got %v, want an error for a node that has not joined", err)
	}
}
