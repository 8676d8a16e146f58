//go:build integration

package paths

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/test/tools/internet"
	"github.com/parley-mesh/parley/unicast"
)

func TestDialDoesNotInheritTheFailureOfAnEarlierSearch(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		a, b := w.Start("a", w.Server()), w.Start("b", w.Server())
		w.Start("c", w.Server(), relayOff)
		w.Settle()
		heal := w.Net.Add(simnet.Fault{HitsHosts: func(from, to *simnet.Host) bool { return from == a.Host && to == b.Host }, Cut: true})
		friend.Of(a.Cluster).Router().Suspect("b", "")
		ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		if a.Cluster.ProbeTCP(ctx, "b", unicast.ServiceRep) == nil {
			t.Fatal("the link is not cut")
		}
		heal()
		w.Must(a.Cluster.ProbeTCP(t.Context(), "b", unicast.ServiceRep))
	})
}
