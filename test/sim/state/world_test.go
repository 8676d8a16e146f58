//go:build integration

package state

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

type world struct {
	*parleytest.Cluster
	t         *testing.T
	dir       string
	authority *pki.Authority // nil if the nodes have no identity
	policy    string         // the policy for nodes started from now on
	log       *harness.Buffer
}

// node is a node that shares the map "flags".
type node struct {
	*parley.Node
	flags *parley.Map[string]
}

func simulate(t *testing.T, test func(*testing.T, *world)) {
	t.Parallel()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		w := &world{Cluster: parleytest.New(t), t: t, dir: dir, log: new(harness.Buffer)}
		test(t, w)
		if t.Failed() {
			t.Logf("%.20000s", w.log.String())
		}
	})
}

// secure gives the nodes identities and, unless policy is empty, that policy.
func (w *world) secure(policy string) {
	var err error
	w.authority, err = pki.NewAuthority("sim", pki.AuthorityConfig{})
	must(w.t, err)
	w.policy = policy
}

// bare starts a node that shares nothing.
func (w *world) bare(name string) *parley.Node { return w.Start(w.settings(name)) }

func (w *world) settings(name string) parley.Config {
	cfg := parley.Config{Name: name, Logger: slog.New(slog.NewTextHandler(w.log, &slog.HandlerOptions{Level: slog.LevelWarn}))}
	if w.authority != nil {
		cfg.Cluster.Security = w.security(name)
	}
	return cfg
}

func (w *world) security(name string) *cluster.Security {
	parent, err := os.MkdirTemp(w.dir, "")
	must(w.t, err)
	dir := filepath.Join(parent, name)
	_, err = w.authority.Issue(dir, name, pki.Leaf{})
	must(w.t, err)
	if w.policy != "" {
		must(w.t, os.WriteFile(filepath.Join(dir, "policy"), []byte(w.policy), 0o600))
	}
	id, err := identity.Load(dir)
	must(w.t, err)
	keys, err := cluster.NewKeyring(make([]byte, 32))
	must(w.t, err)
	return &cluster.Security{Identity: id, Keys: keys}
}

func (w *world) start(name string) node {
	n := node{Node: w.bare(name)}
	var err error
	n.flags, err = parley.ShareMap[string](n.Node, "flags")
	must(w.t, err)
	return n
}

// startAll starts n0, n1 and so on, and returns when they know that all share the map.
func (w *world) startAll(count int) (nodes []node) {
	for i := range count {
		nodes = append(nodes, w.start(fmt.Sprint("n", i)))
	}
	time.Sleep(10 * time.Second)
	return nodes
}

func (n node) all() map[string]string { return maps.Collect(n.flags.All()) }

func (n node) stats() cluster.SharedStats { return n.Cluster.Stats().Shared }

// have returns a condition: all nodes have want as the value of key. An empty want means that the key is absent.
func have(nodes []node, key, want string) func() bool {
	return func() bool {
		return !slices.ContainsFunc(nodes, func(n node) bool {
			got, _ := n.flags.Get(key)
			return got != want
		})
	}
}

func repairs(nodes []node) (count, bytes uint64) {
	for _, n := range nodes {
		count += n.stats().Repairs
		bytes += n.stats().RepairBytes
	}
	return count, bytes
}

// within fails the test unless ok becomes true within limit.
func (w *world) within(limit time.Duration, what string, ok func() bool) {
	w.t.Helper()
	begun := time.Now()
	for !ok() {
		if time.Since(begun) > limit {
			w.t.Fatalf("not within %v: %s\n%.20000s", limit, what, w.log.String())
		}
		time.Sleep(10 * time.Millisecond)
	}
	w.t.Logf("after %v: %s", time.Since(begun), what)
}

func (w *world) timeout(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(w.t.Context(), d)
	w.t.Cleanup(cancel)
	return ctx
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (w *world) hasLogged(text string) func() bool {
	return func() bool { return strings.Contains(w.log.String(), text) }
}

// stopRelaying keeps n from relaying around a cut link.
func stopRelaying(n *parley.Node) { friend.Of(n.Cluster).Router().SetRelay(false) }
