package scenarios

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/parleytest"
)

// answersWithName returns the configuration of a node that answers the topic "who" with its name.
func answersWithName(name string) parley.Config {
	mux := parley.NewMux()
	parley.Handle(mux, "who", func(context.Context, parley.Message, int) (string, error) { return name, nil })
	return parley.Config{Name: name, Handler: mux}
}

// enterOrders enters @orders as a group that does not fit in the node's gossip metadata.
func enterOrders(t *testing.T, n *parley.Node) {
	for i := range 8 {
		must(t, n.Enter(fmt.Sprint("a-group-that-fills-the-metadata-", i)))
	}
	must(t, n.Enter("orders"))
}

func startOrderServers(t *testing.T, c *parleytest.Cluster) (names []string) {
	for i := range 4 {
		names = append(names, fmt.Sprint("server", i))
		enterOrders(t, c.Start(answersWithName(names[i])))
	}
	c.Converge()
	time.Sleep(10 * time.Second)
	return names
}

// checkGroupCalls runs each kind of group call as the first call of a node that start returns.
func checkGroupCalls(t *testing.T, c *parleytest.Cluster, start func(name string) *parley.Node) {
	ctx, servers := t.Context(), startOrderServers(t, c)
	receipt, err := parley.BroadcastTo(ctx, start("broadcaster"), "@orders", "who", 0)
	if err != nil || !slices.Equal(receipt.Handled, servers) {
		t.Errorf("the broadcast reached %v with the error %v, want %v", receipt.Handled, err, servers)
	}

	var replied []string
	for reply, err := range parley.AskAll[string](ctx, start("querier"), "@orders", "who", 0, parley.QueryOptions{}) {
		must(t, err)
		replied = append(replied, reply.Value)
	}
	if slices.Sort(replied); !slices.Equal(replied, servers) {
		t.Errorf("the query reached %v, want %v", replied, servers)
	}

	router := start("router")
	for i := range 20 {
		key := fmt.Sprint("key", i)
		want, _ := c.Node("server0").Group("@orders").Owner(key)
		if got, err := parley.Ask[string](ctx, router, "@orders", "who", 0, parley.Owner(key)); got != want || err != nil {
			t.Errorf("%s went to %q with the error %v, want %s", key, got, err, want)
		}
	}
}

func TestGroupIsWholeWhenJoinReturns(t *testing.T) {
	withAndWithoutCertificates(t, func(t *testing.T, c *parleytest.Cluster) {
		c.SetLinks(parleytest.Link{RoundTrip: 10 * time.Millisecond})
		checkGroupCalls(t, c, func(name string) *parley.Node {
			began := time.Now()
			n := joinNow(t, c, parley.Config{Name: name}, c.Node("server0"))
			if members := n.Cluster.Groups()["@orders"]; len(members) != 4 || time.Since(began) > 500*time.Millisecond {
				t.Errorf("%v after it started to join, %s lists the members %v", time.Since(began), name, members)
			}
			return n
		})
	})
}

// An observer's Join does not wait for the members' services.
func TestGroupCallsWaitForTheMembersOfANewNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.NewSecured(t)
		c.SetLinks(parleytest.Link{RoundTrip: 10 * time.Millisecond})
		checkGroupCalls(t, c, func(name string) *parley.Node {
			return joinNow(t, c, parley.Config{Name: name, Cluster: cluster.Config{Observer: true}}, c.Node("server0"))
		})
	})
}

func TestNewGroupMemberCausesNoErrorOnASettledNode(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		c.SetLinks(parleytest.Link{RoundTrip: 10 * time.Millisecond})
		startOrderServers(t, c)
		front := c.Node("server0")
		must(t, c.Node("server1").Cluster.Advertise("api", "http://0.0.0.0:80"))
		must(t, front.Cluster.WaitForNode(t.Context(), "server1", "api"))
		go func() {
			for await.Sleep(t.Context(), time.Millisecond) {
				_, groupErr := front.Group("@orders").Owner("key")
				_, lookupErr := front.Cluster.Lookup("server1", "api")
				if err := errors.Join(groupErr, lookupErr); err != nil {
					t.Error(err)
					return
				}
			}
		}()

		must(t, c.Node("server1").Enter("another"))
		newcomer := open(t, c.Config(answersWithName("newcomer")))
		enterOrders(t, newcomer)
		must(t, newcomer.Join(t.Context()))
		receipt, err := parley.BroadcastTo(t.Context(), front, "@orders", "who", 0)
		if err != nil || !slices.Contains(receipt.Handled, "newcomer") {
			t.Errorf("the broadcast reached %v with the error %v, want it to include newcomer", receipt.Handled, err)
		}
		time.Sleep(time.Second)
	})
}

func TestNodeWithSilentSeedsClaimsNothing(t *testing.T) {
	withAndWithoutCertificates(t, func(t *testing.T, c *parleytest.Cluster) {
		seed := c.Start(answersWithName("seed"))
		cfg := c.Config(answersWithName("lone"))
		c.Cut("seed")
		n := open(t, cfg)
		must(t, n.Enter("orders"))
		flags, err := parley.ShareMap[int](n, "flags")
		must(t, err)
		must(t, n.Join(t.Context()))

		calls := map[string]func(context.Context) error{
			"send": func(ctx context.Context) error { return parley.Send(ctx, n, "seed", "who", 0) },
			"owner": func(ctx context.Context) error {
				return parley.Send(ctx, n, "@orders", "who", 0, parley.Owner("key"))
			},
			"snapshot": func(context.Context) error { return n.Group("@orders").Err() },
			"gossip":   func(context.Context) error { return n.Broadcast.BestEffort("who", nil) },
			"broadcast": func(ctx context.Context) error {
				_, err := parley.Broadcast(ctx, n, "who", 0, parley.AliveOnly)
				return err
			},
			"group broadcast": func(ctx context.Context) error {
				_, err := parley.BroadcastTo(ctx, n, "@orders", "who", 0)
				return err
			},
			"query": func(ctx context.Context) (err error) {
				for _, failure := range parley.AskAll[string](ctx, n, parley.AllNodes, "who", 0, parley.QueryOptions{}) {
					err = errors.Join(err, failure)
				}
				return err
			},
			"publish": func(ctx context.Context) error {
				_, err := parley.Publish(ctx, n, "news", 0)
				return err
			},
		}
		for name, call := range calls {
			if err := call(t.Context()); !errors.Is(err, cluster.ErrNotFetched) {
				t.Errorf("%s: got %v, want %v", name, err, cluster.ErrNotFetched)
			}
		}
		synced := make(chan error, 1)
		go func() { synced <- flags.Synced(t.Context()) }()
		time.Sleep(time.Minute)
		if len(synced) > 0 {
			t.Fatalf("Synced returned %v before a seed responded", <-synced)
		}

		// Calls that need no other node work, and a receipt shows that subscribers may be missing.
		must(t, parley.Send(t.Context(), n, "lone", "who", 0))
		must(t, parley.Send(t.Context(), n, "@orders", "who", 0))
		receipt, err := parley.Publish(t.Context(), n, "price", 3, parley.Keep)
		if err != nil || receipt.Complete() || !slices.Equal(receipt.Lacking, []string{seed.Addr()}) {
			t.Errorf("a retained message: got %+v and %v, want a receipt that lacks the seed", receipt, err)
		}

		c.Heal()
		must(t, <-synced)
		c.Converge()
		for name, call := range calls {
			if err := call(t.Context()); err != nil {
				t.Errorf("%s after the seed has responded: %v", name, err)
			}
		}
	})
}

func TestNodeThatIsItsOnlySeedIsTheWholeCluster(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		cfg := c.Config(parley.Config{Name: "first"})
		cfg.Seeds = []string{cfg.Bind}
		n := open(t, cfg)
		must(t, n.Join(t.Context()))
		must(t, n.Broadcast.BestEffort("who", nil))
		if err := parley.Send(t.Context(), n, "nobody", "who", 0); !errors.Is(err, cluster.ErrUnknownNode) {
			t.Errorf("got %v, want %v", err, cluster.ErrUnknownNode)
		}
	})
}

func TestRestartedNodeExpectsTheMembersThatItRemembers(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		first := answersWithName("first")
		first.DataDir = t.TempDir()
		c.Start(first)
		c.Start(parley.Config{Name: "second"})
		observer := c.Start(parley.Config{Name: "observer", Cluster: cluster.Config{Observer: true}})
		c.Converge()
		c.Stop("first")
		c.Kill("second")
		time.Sleep(time.Minute) // the observer notices, and so cannot report second as alive

		n := c.Start(first)
		if err := n.Broadcast.BestEffort("who", nil); !errors.Is(err, cluster.ErrNotFetched) {
			t.Errorf("got %v, want %v", err, cluster.ErrNotFetched)
		}
		time.Sleep(time.Minute) // the observer finds the restarted node
		if r, err := parley.Broadcast(t.Context(), observer, "who", 0, parley.AliveOnly); err == nil || r.Unreached["*"] == nil {
			t.Errorf("an observer got %+v and %v, want an error for the nodes that it could not look up", r, err)
		}

		// The node keeps expecting a member that failed too long ago to be listed.
		c.Stop("observer")
		c.Stop("first")
		time.Sleep(2 * cluster.FailedRetention)
		n = c.Start(first)
		time.Sleep(2 * cluster.LeftRetention)
		if err := n.Broadcast.BestEffort("who", nil); !errors.Is(err, cluster.ErrNotFetched) || status(n, "second") != "" {
			t.Errorf("got %v with second listed as %q, want %v and no entry", err, status(n, "second"), cluster.ErrNotFetched)
		}

		late := c.Start(parley.Config{Name: "late", Cluster: cluster.Config{Observer: true}})
		_, err := n.Cluster.Forget("second")
		must(t, err)
		must(t, n.Broadcast.BestEffort("who", nil))
		time.Sleep(time.Minute) // the observer asks again
		must(t, late.Broadcast.BestEffort("who", nil))
		c.Stop("late")
		c.Kill("first")
		must(t, c.Start(first).Broadcast.BestEffort("who", nil))
	})
}

func TestObserverOfANodeThatHasNotJoinedClaimsNothing(t *testing.T) {
	withAndWithoutCertificates(t, func(t *testing.T, c *parleytest.Cluster) {
		c.Start(answersWithName("seed"))
		loneConfig := c.Config(answersWithName("lone"))
		c.Cut("seed")
		lone := open(t, loneConfig)
		must(t, lone.Join(t.Context()))
		observe := func(name string) *parley.Node {
			cfg := c.Config(parley.Config{Name: name, Cluster: cluster.Config{Observer: true}})
			cfg.Seeds = nil
			return open(t, cfg)
		}
		direct, background := observe("direct"), observe("background")
		claimsNothing := func(when string, observer *parley.Node) {
			must(t, parley.Send(t.Context(), observer, "lone", "who", 0))
			_, published := parley.Publish(t.Context(), observer, "news", 0)
			for name, err := range map[string]error{
				"send":    parley.Send(t.Context(), observer, "seed", "who", 0),
				"group":   parley.Send(t.Context(), observer, "@orders", "who", 0),
				"gossip":  observer.Broadcast.BestEffort("who", nil),
				"publish": published,
			} {
				if !errors.Is(err, cluster.ErrNotFetched) {
					t.Errorf("%s %s: got %v, want %v", name, when, err, cluster.ErrNotFetched)
				}
			}
		}

		_, err := direct.Cluster.Join(t.Context(), lone.Addr())
		must(t, err)
		claimsNothing("after Join", direct)
		must(t, background.Cluster.RetryJoin(lone.Addr()))
		time.Sleep(time.Minute)
		claimsNothing("after RetryJoin", background)
		must(t, lone.Close())
		must(t, open(t, loneConfig).Join(t.Context()))
		time.Sleep(time.Minute)
		claimsNothing("after the member has restarted", direct)

		c.Heal()
		time.Sleep(time.Minute)
		for _, observer := range []*parley.Node{direct, background} {
			must(t, parley.Send(t.Context(), observer, "seed", "who", 0))
			must(t, observer.Broadcast.BestEffort("who", nil))
		}
	})
}
