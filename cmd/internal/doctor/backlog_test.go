package doctor

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/outbox"
)

func storeJobs(s *site, node int, group string, n int, opts outbox.Options) {
	for range n {
		_, err := s.nodes[node].Outbox.Put(s.Context(), group, "job", nil, opts)
		s.check(err)
	}
}

func TestBacklogIsCompleteWithMembershipOnlyNode(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(2)
		ip := netip.MustParseAddr("127.1.0.3")
		cfg := cluster.Config{Name: "service", Bind: ip.String() + ":7946"}
		friend.Of(&cfg).Network = host{s.net.Start(ip), s, 3}
		service, err := cluster.Start(cfg)
		s.check(err)
		defer service.Close()
		_, err = service.Bootstrap(s.Context(), s.nodes[1].Addr())
		s.check(err)
		s.check(s.nodes[1].Cluster.WaitForNode(s.Context(), "service"))

		x := NewExaminer(s.nodes[1], "")
		defer x.Close()
		for _, got := range []backlog.Summary{x.Backlog(s.Context(), ""), s.examine(1, Query{}).Backlog} {
			if got.Uncounted != "" {
				s.Errorf("uncounted: %q, want no node", got.Uncounted)
			}
		}
	})
}

func TestBacklogIsIncompleteWithDisallowedEndpoint(t *testing.T) {
	err := &cluster.LookupError{Node: "node2", Elsewhere: "tcp://192.0.2.1:7947", Err: cluster.ErrNoService}
	if got := unanswered(err).Incomplete; got != backlog.NoResponse {
		t.Errorf("incomplete: %q, want %q", got, backlog.NoResponse)
	}
}

func TestBacklogOfCluster(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(6, func(_ int, c *parley.Config) { c.DataDir = s.TempDir() })
		storeJobs(s, 2, "@video", 3, outbox.Options{})
		storeJobs(s, 2, "@mail", 1, outbox.Options{TTL: time.Second})
		s.check(friend.Of(s.nodes[5].Mail).Reserve("$status", nil))
		s.check(friend.Of(s.nodes[5].Mail).Reserve("$status", func(context.Context, string, []byte) ([]byte, error) { return nil, errors.New("broken") }))
		s.kill(6)
		time.Sleep(time.Minute)
		storeJobs(s, 1, "@video", 2, outbox.Options{})

		x := NewExaminer(s.nodes[1], "")
		defer x.Close()
		for _, got := range []backlog.Summary{x.Backlog(s.Context(), ""), s.examine(1, Query{}).Backlog} {
			if g := got.Groups; len(g) != 2 || g[0].Jobs != (backlog.Jobs{Dead: 1}) || g[1].Waiting != 5 || g[1].OldestSeconds < 60 {
				s.Errorf("got the groups %+v, want 1 dead job and 5 waiting", g)
			}
			if want := "node5 (no response); node6 (offline)"; got.Uncounted != want {
				s.Errorf("uncounted: %q, want %q", got.Uncounted, want)
			}
		}
		if g := x.Backlog(s.Context(), "@mail").Groups; len(g) != 1 || g[0].Name != "@mail" {
			s.Errorf("got %+v, want only the backlog of @mail", g)
		}
	})
}
