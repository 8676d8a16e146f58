package netconn_test

import (
	"maps"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
)

// startMembers starts members of @api with the listener "echo".
func startMembers(t *testing.T, c *parleytest.Cluster, names ...string) map[string]*parley.Node {
	members := make(map[string]*parley.Node)
	for _, name := range names {
		members[name] = start(c, name)
		serveEcho(t, members[name], "echo")
		must(t, members[name].Enter("api"))
	}
	c.Converge()
	return members
}

// reached dials a group 60 times, and returns the sorted names of the members that accepted a connection.
func reached(t *testing.T, from *parley.Node, group string) []string {
	t.Helper()
	names := make(map[string]bool)
	for range 60 {
		conn := dial(t, from, group, "echo")
		names[conn.RemoteAddr().String()] = true
		conn.Close()
	}
	return slices.Sorted(maps.Keys(names))
}

func wantNames(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("reached %q, want %q", got, want)
	}
}

func TestGroupDialsAreBalancedAndSkipFailedMembers(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		cfg := parley.Config{Name: "a"}
		friend.Of(&cfg.Cluster).NoPrefetch = true
		a := c.Start(cfg)
		must(t, start(c, "deaf").Enter("api"))
		members := startMembers(t, c, "ok1", "ok2", "killed", "vanished", "exited")
		c.Kill("killed")
		c.Cut("vanished")
		must(t, members["exited"].Cluster.Exit("api"))

		// The unreachable member delays only one dial, by 250 ms, because it is tried last afterwards.
		within(t, time.Second, func() { wantNames(t, reached(t, a, "@api"), "ok1", "ok2") })
		if s := a.Net.Stats(); s.PassedOver < 3 || s.PassedOver > 4 || s.DialFailed != 0 {
			t.Errorf("got %+v, want 3 or 4 skipped members and no failed dials", s)
		}

		c.Heal()
		c.Converge()
		time.Sleep(5 * time.Second)
		wantNames(t, reached(t, a, "@api"), "ok1", "ok2", "vanished")
	})
}

func TestDialTagGroup(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		members := startMembers(t, c, "web", "db")
		must(t, members["web"].Cluster.SetTags(map[string]string{"role": "web"}))
		c.Converge()
		wantNames(t, reached(t, a, "@role=web"), "web")
	})
}

func TestGroupDialErrorListsMembers(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		members := startMembers(t, c, "m1", "m2", "m3")
		c.Kill("m2")
		must(t, members["m3"].Cluster.Exit("api"))
		wantRefused(t, a, "@api", "http", netconn.ErrNoListener, "m1: the node has no such listener (it has echo)", "m2: at ", "connection refused")
	})
}

func TestHTTPRequestChecksOneMemberOfItsGroup(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		checked := a.Net.CountOfferChecks()
		for _, name := range []string{"b", "c", "d", "e", "f"} {
			member := start(c, name)
			go http.Serve(listen(t, member, "http"), http.NotFoundHandler())
			must(t, member.Enter("api"))
		}
		c.Converge()
		const requests = 20
		for range requests {
			response, err := a.HTTPClient().Head("http://~api/")
			must(t, err)
			response.Body.Close()
		}
		// The first connection to each of the five members checks the whole group.
		if got, want := checked.Load(), int64(requests+5*5); got > want {
			t.Errorf("%d requests checked %d members, want at most %d", requests, got, want)
		}
	})
}
