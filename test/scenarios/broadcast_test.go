package scenarios

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/parleytest"
)

func TestBroadcastToAGroup(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		headers, _ := codec.NewHeaders("traceparent", "00-1")
		start := func(name, group string) *parley.Node {
			n := c.Start(parley.Config{Name: name, BroadcastHandler: broadcast.HandlerFunc(func(_ context.Context, m broadcast.Message) error {
				if group != "web" || m.Headers != headers {
					t.Errorf("%s got %+v", name, m)
				}
				return nil
			})})
			if err := n.Enter(group); err != nil {
				t.Fatal(err)
			}
			return n
		}
		web1 := start("web1", "web")
		start("web2", "web")
		start("web3", "web")
		start("db1", "db")
		start("db2", "db")
		c.Converge()
		c.Kill("web3")
		c.Kill("db2")
		c.Converge()
		observer := c.Start(parley.Config{Name: "observer", Cluster: cluster.Config{Observer: true}})
		for _, n := range []*parley.Node{web1, observer} {
			r, err := n.Broadcast.To(codec.WithHeaders(t.Context(), headers), "@web", "config", nil)
			if err == nil || !slices.Equal(r.Handled, []string{"web1", "web2"}) || len(r.Unreached) != 1 || r.Unreached["web3"] == nil {
				t.Errorf("from %s: got %+v, %v; want web1 and web2 handled, and an error for web3", n.Name(), r, err)
			}
		}
		if _, err := web1.Broadcast.To(t.Context(), "@wbe", "config", nil); !errors.Is(err, cluster.ErrEmptyGroup) {
			t.Error(err)
		}
	})
}

func TestBroadcastFailsForAFailedNodeButNotForOneThatLeft(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		member := c.Start(webReplica("web1", nil))
		for _, name := range []string{"web2", "stopped", "crashed"} {
			c.Start(webReplica(name, nil))
		}
		check := func(wantMissed []string, options ...parley.BroadcastOption) {
			t.Helper()
			c.Converge()
			observer := c.Start(parley.Config{Name: "observer", Cluster: cluster.Config{Observer: true}})
			defer c.Stop("observer")
			for _, n := range []*parley.Node{member, observer} {
				r, allErr := parley.Broadcast(t.Context(), n, "logout", "ada", options...)
				_, groupErr := parley.BroadcastTo(t.Context(), n, "@role=web", "logout", "ada", options...)
				for _, err := range []error{allErr, groupErr} {
					var missed []string
					if partial, ok := errors.AsType[*broadcast.PartialError](err); ok {
						missed, err = partial.Names(), nil
					}
					if err != nil || !slices.Equal(missed, wantMissed) || r.Unreached["stopped"] == nil {
						t.Errorf("from %s: missed %v with %v and the receipt %+v, want %v", n.Name(), missed, err, r, wantMissed)
					}
				}
			}
		}
		c.Stop("stopped")
		check(nil)
		c.Kill("crashed")
		check([]string{"crashed"})
		check(nil, parley.AliveOnly)
	})
}
