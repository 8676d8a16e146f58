package cli

import (
	"log/slog"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
)

func TestTemporaryNodeWarnsOfAPartialMemberList(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	for _, isSeedGone := range []bool{false, true} {
		seed, err := cluster.Start(cluster.Config{Name: "seed", Bind: "127.0.0.1:0", Logger: log})
		if err != nil {
			t.Fatal(err)
		}
		defer seed.Close()
		node, err := agent.Dial(t.Context(), agent.TemporaryConfig{Seeds: []string{seed.Addr()}, Logger: log})
		if err != nil {
			t.Fatal(err)
		}
		defer node.Close(t.Context())
		if isSeedGone {
			seed.Close()
		}
		members, err := node.Members(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if warning := partialViewWarning(t.Context(), node, members); (warning != "") != isSeedGone {
			t.Errorf("seed gone=%t: got the warning %q, want one only if it is gone", isSeedGone, warning)
		}
	}
}
