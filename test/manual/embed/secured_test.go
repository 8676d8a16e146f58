//go:build integration

package embed_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// joinSecured is quoted in docs/go/membership.md.
func joinSecured(ctx context.Context, bind, dataDir string) *cluster.Node {
	cfg := cluster.Config{Bind: bind, DataDir: dataDir}
	security, err := cluster.OpenSecurity(ctx, "", os.Getenv("INVITATION"), cfg)
	check(err)
	cfg.Security = security

	node, err := cluster.Start(cfg)
	check(err)
	_, err = node.Bootstrap(ctx)
	check(err)
	return node
}

// A program that embeds only package cluster enrolls with an invitation, and restarts without it.
func TestJoinSecuredCluster(t *testing.T) {
	m := harness.NewMachine(t)
	ready := filepath.Join(m.Dir, "ready")
	m.Parley("init", "--bind", "127.0.0.1:0", "--ready-file", ready, "node1").AwaitReady(ready)
	invitation := strings.TrimSpace(m.Parley("ca", "invite", "billing").End(0))

	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	dataDir := t.TempDir()
	for _, given := range []string{invitation, ""} {
		t.Setenv("INVITATION", given)
		node := joinSecured(ctx, "127.0.0.1:0", dataDir)
		if agent, ok := node.Member("node1"); node.Name() != "billing" || !ok || agent.Status != cluster.Alive {
			t.Errorf("the node %s lists %v, want billing to list node1 as alive", node.Name(), node.Members())
		}
		check(node.Leave(ctx))
	}
}
