package agent

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Each route must see services that the agent had not yet fetched when the route was called.
func TestRoutesFetchServices(t *testing.T) {
	const unfetched = "name-19/pub"
	for name, sees := range map[string]func(ctx context.Context, a *Agent, owner *parley.Node) (bool, error){
		"members": func(ctx context.Context, a *Agent, _ *parley.Node) (bool, error) {
			members, err := a.Members(ctx)
			return len(members) == 2 && members[1].Services[unfetched] != "", err
		},
		"lookup": func(ctx context.Context, a *Agent, _ *parley.Node) (bool, error) {
			p, err := a.Lookup(ctx, "owner", unfetched)
			return p.URL == "tcp://127.0.0.1:1", err
		},
		"providers": func(ctx context.Context, a *Agent, _ *parley.Node) (bool, error) {
			for set, err := range a.Providers(ctx, unfetched) {
				return len(set.Providers) == 1, err
			}
			return false, nil
		},
		"groups": func(ctx context.Context, a *Agent, _ *parley.Node) (bool, error) {
			members, err := a.Groups(ctx, "")
			return len(members) == 1, err
		},
		"recipients": func(ctx context.Context, a *Agent, _ *parley.Node) (bool, error) {
			r, err := a.Recipients(ctx, api.SendOptions{Node: "@workers"})
			return len(r.Alive) == 1, err
		},
		"owner": func(ctx context.Context, a *Agent, _ *parley.Node) (bool, error) {
			to, err := a.resolveOwner(ctx, api.SendOptions{Node: "@workers", Owner: "key"})
			return to.Node == "owner", err
		},
		"events subscribed before the fetch": func(ctx context.Context, a *Agent, _ *parley.Node) (bool, error) {
			for e, err := range a.Events(ctx) {
				if err != nil || e.Member.Services[unfetched] != "" {
					return true, err
				}
			}
			return false, nil
		},
		"events": func(ctx context.Context, a *Agent, owner *parley.Node) (bool, error) {
			events := a.Events(ctx)
			if err := owner.Cluster.Advertise("a-later-name/pub", ":1"); err != nil {
				return false, err
			}
			for e, err := range events {
				if err != nil || e.Member.Services["a-later-name/pub"] != "" {
					return true, err
				}
			}
			return false, nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
			defer cancel()
			a := startAgent(t)
			owner, err := parley.Start(parley.Config{Name: "owner", Seeds: []string{a.Cluster.Addr()}, Cluster: a.cfg.Cluster})
			if err != nil {
				t.Fatal(err)
			}
			defer owner.Shutdown(ctx)
			for i := range 20 {
				err = errors.Join(err, owner.Cluster.Advertise(fmt.Sprintf("name-%d/pub", i), ":1"))
			}
			if err := errors.Join(err, owner.Enter("workers"), owner.Join(ctx), a.Cluster.WaitForNode(ctx, "owner")); err != nil {
				t.Fatal(err)
			}
			if m, _ := a.Cluster.Member("owner"); !m.Stale {
				t.Fatal("the agent has fetched services without a reader")
			}
			if ok, err := sees(ctx, a, owner); !ok || err != nil {
				t.Errorf("the services are missing: %v", err)
			}
		})
	}
}

// The code no_service would wrongly claim that the service does not exist.
func TestUnfetchedServicesAreNoReply(t *testing.T) {
	err := &cluster.LookupError{Node: "owner", Err: cluster.ErrNotFetched}
	if code := explain(t.Context(), sender{name: "node"}, "lookup", api.SendOptions{Node: "owner"}, err).Code; code != api.CodeNoReply {
		t.Errorf("got code %s, want no_reply", code)
	}
}
