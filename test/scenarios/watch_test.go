package scenarios

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/parleytest"
)

var acceptAll = parley.HandlerFunc(func(context.Context, parley.Message) ([]byte, error) { return nil, nil })

func startMember(t *testing.T, c *parleytest.Cluster, name, group string) *parley.Node {
	t.Helper()
	n := c.Start(parley.Config{Name: name, Handler: acceptAll})
	must(t, n.Enter(group))
	return n
}

// watch returns a function that waits for the next Group and checks its members.
func watch(t *testing.T, n *parley.Node, group string) func(members ...string) parley.Group {
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	next, stop := iter.Pull(n.Watch(ctx, group))
	t.Cleanup(func() { cancel(); stop() })
	return func(members ...string) parley.Group {
		t.Helper()
		g, ok := next()
		if !ok || !slices.Equal(g.Members(), members) {
			t.Fatalf("got %v (%v, %v), want %v", g.Members(), g.Err(), ok, members)
		}
		return g
	}
}

func TestWatchYieldsEachChange(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		front := c.Start(parley.Config{Name: "front"})
		next := watch(t, front, "cache")
		if g := next(); g.Name() != "@cache" || !errors.Is(g.Err(), parley.ErrEmptyGroup) || len(g.Owners("key", 1)) > 0 {
			t.Errorf("empty group %s has error %v, want ErrEmptyGroup", g.Name(), g.Err())
		}
		a := startMember(t, c, "a", "cache")
		first := next("a")
		first.Members()[0] = "changed by its reader"

		startMember(t, c, "other", "elsewhere") // must not produce a value for this group
		c.Converge()
		startMember(t, c, "b", "cache")
		before, _ := next("a", "b").Instance("b")

		c.Kill("b") // a slow reader gets only the latest value
		startMember(t, c, "b", "cache")
		c.Converge()
		if after, isMember := next("a", "b").Instance("b"); !isMember || after == before {
			t.Error("b's instance did not change after its restart")
		}

		must(t, a.Exit(t.Context(), "cache"))
		next("b")
		time.Sleep(time.Minute) // wait until the earlier instance of b is declared failed, or it would take over the name again
		c.Kill("b")
		next()
		if _, isMember := first.Instance("b"); isMember || !slices.Equal(first.Members(), []string{"a"}) {
			t.Errorf("the first value has changed to %v", first.Members())
		}
	})
}

func TestWatchEnds(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := startMember(t, c, "a", "cache")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if all := slices.Collect(a.Watch(ctx, "@cache")); len(all) != 1 {
			t.Errorf("got %d values before the context ended, want 1", len(all))
		}
		if all := slices.Collect(a.Watch(t.Context(), "no name")); len(all) != 1 || !errors.As(all[0].Err(), new(*codec.NameError)) {
			t.Errorf("got %v for an invalid name, want one value with a NameError", all)
		}
		time.AfterFunc(time.Second, func() { _ = a.Close() })
		if all := slices.Collect(a.Watch(t.Context(), "@cache")); len(all) != 1 {
			t.Errorf("got %d values before the node closed, want 1", len(all))
		}
		if err := a.Group("cache").Err(); !errors.Is(err, parley.ErrClosed) {
			t.Errorf("got %v after Close, want ErrClosed", err)
		}
	})
}

func TestWatchOfATag(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := c.Start(parley.Config{Name: "a", Cluster: cluster.Config{Tags: map[string]string{"role": "web"}}})
		b := c.Start(parley.Config{Name: "b"})
		next := watch(t, a, "@role=web")
		next("a")
		must(t, b.Cluster.SetTags(map[string]string{"role": "web"}))
		next("a", "b")
	})
}

func TestWatchHonoursThePolicy(t *testing.T) {
	simulate(t, func(t *testing.T, _ *parleytest.Cluster) {
		c := parleytest.NewSecured(t)
		cfg := c.Config(parley.Config{Name: "front"})
		front := open(t, cfg)
		must(t, front.Join(t.Context()))
		startMember(t, c, "w1", "cache")
		startMember(t, c, "guest", "cache")
		c.Converge()
		next := watch(t, front, "@cache")
		next("guest", "w1")
		must(t, os.WriteFile(filepath.Join(cfg.Identity, pki.FilePolicy), []byte("node:w* enter cache\n"), 0o600))
		next("w1")
	})
}

func TestOwnersStopAtAnUnfetchedNode(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		front, informed := c.Start(parley.Config{Name: "front", Cluster: onDemand}), c.Start(parley.Config{Name: "informed"})
		startUnfetchedWorkers(t, c, acceptAll)
		c.CutLink("front", "w2")
		if err := front.Group("workers").Err(); !errors.Is(err, cluster.ErrNotFetched) {
			t.Errorf("got %v before the fetch, want ErrNotFetched", err)
		}
		next := watch(t, front, "workers")
		partial := next("w1")
		for i := range 20 {
			key := fmt.Sprint(i)
			all := informed.Group("workers").Owners(key, 2)
			certain := all[:slices.Index(all, "w2")]
			_, err := partial.Owner(key)
			if got := partial.Owners(key, 2); !slices.Equal(got, certain) || errors.Is(err, cluster.ErrNotFetched) != (len(got) == 0) {
				t.Errorf("key %s has owners %v; with w2 unfetched got %v, %v, want only the owners ranked before w2", key, all, got, err)
			}
		}
		c.Heal()
		next("w1", "w2")
	})
}

func TestFirstOwnerGetsTheMessage(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := startMember(t, c, "a", "cache")
		startMember(t, c, "b", "cache")
		startMember(t, c, "c", "cache")
		c.Converge()
		for i := range 50 {
			key := fmt.Sprint("key", i)
			var to string
			must(t, parley.Send(t.Context(), a, "@cache", "get", key, parley.Owner(key), parley.ReportNode(&to)))
			owner, err := a.Mail.OwnerOf("cache", key)
			if owners := a.Group("@cache").Owners(key, 2); owner != to || len(owners) != 2 || owners[0] != to {
				t.Errorf("%s went to %s, but OwnerOf returned %s (%v) and Owners %v", key, to, owner, err, owners)
			}
		}
	})
}
