package sharedoutbox

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// scriptedServers is a Transport whose nodes each have a role. A node that executes a call returns its name as the ID.
type scriptedServers struct {
	mu       sync.Mutex
	roles    map[string]string // "leader", "recovered", "slow", "single", "frozen", "unknown" or "follows NAME"; other nodes are down
	requests int
}

func (*scriptedServers) Reserve(string, func(context.Context, string, []byte) ([]byte, error)) error {
	return nil
}

func (*scriptedServers) RoundTrip(string) time.Duration { return 0 }

func (s *scriptedServers) RequestReserved(ctx context.Context, node, _ string, _ []byte) ([]byte, error) {
	s.mu.Lock()
	role, leader, _ := strings.Cut(s.roles[node], " ")
	s.requests++
	s.mu.Unlock()
	switch role {
	case "leader":
		time.Sleep(10 * time.Millisecond) // so that any other reply comes first
		return encodeFrame(&reply{ID: node, Generation: 1}, payload{})
	case "slow":
		if await.Sleep(ctx, 4*time.Second) {
			return encodeFrame(&reply{ID: node, Generation: 1}, payload{})
		}
		return nil, &unicast.Error{Outcome: unicast.Unknown, Err: context.Cause(ctx)}
	case "recovered":
		return encodeFrame(&reply{ID: node, Generation: 2}, payload{})
	case "single":
		return encodeFrame(&reply{ID: node}, payload{})
	case "follows":
		return encodeFrame(&reply{Redirect: &redirect{Leader: leader, Reason: "missing: b, c", Remedy: "start them"}}, payload{})
	case "unknown":
		return nil, &unicast.Error{Outcome: unicast.NotDelivered, Err: cluster.ErrUnknownNode}
	case "frozen":
		<-ctx.Done()
		return nil, &unicast.Error{Outcome: unicast.Unknown, Err: context.Cause(ctx)}
	}
	return nil, errDown
}

func (s *scriptedServers) set(roles map[string]string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.roles = roles
}

func (s *scriptedServers) client(t *testing.T, list string) *Client {
	c, _ := NewClient(t.Context(), strings.Split(list, ","), s, slog.New(slog.DiscardHandler))
	t.Cleanup(c.Close)
	return c
}

func putWithin(c *Client, timeout time.Duration) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return c.Put(ctx, Message{To: "@g"}, nil, wiring.PutOptions{})
}

func TestClientFindsTheLeader(t *testing.T) {
	for name, c := range map[string]struct {
		list, want string
		roles      map[string]string
	}{
		"first server frozen":     {"a,b,c", "c", map[string]string{"a": "frozen", "c": "leader"}},
		"outdated list":           {"a,b,c", "d", map[string]string{"b": "follows d", "d": "leader"}},
		"outdated single host":    {"a", "b", map[string]string{"a": "follows b", "b": "leader"}},
		"single host is growing":  {"a,b,c", "a", map[string]string{"a": "single", "b": "follows"}},
		"server with an old flag": {"a,b,c", "b", map[string]string{"a": "single", "b": "leader"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			servers := &scriptedServers{roles: c.roles}
			if got, err := putWithin(servers.client(t, c.list), time.Second); got != c.want {
				t.Errorf("%s: stored at %q, %v", name, got, err)
			}
		})
	}
}

func TestClientLeavesAFrozenLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := &scriptedServers{roles: map[string]string{"a": "leader"}}
		c := servers.client(t, "a,b,c")
		_, _ = putWithin(c, time.Second)
		servers.set(map[string]string{"a": "frozen", "b": "leader"})
		if got, err := putWithin(c, time.Second); got != "b" {
			t.Errorf("stored at %q, %v", got, err)
		}
		servers.set(map[string]string{"b": "frozen", "c": "leader"})
		if got, err := c.Retry(t.Context(), "@g/1"); got != "c" {
			t.Errorf("retried at %q, %v", got, err)
		}

		servers.set(map[string]string{"a": "follows", "c": "frozen"})
		time.Sleep(3 * time.Second) // until the probe of the frozen a has expired
		wantFault(t, errOf(putWithin(c, 2*time.Second)), api.CodeUnavailable, api.Unknown, "missing: b, c")
		time.Sleep(2 * time.Second)
		wantFault(t, errOf(putWithin(c, time.Second)), api.CodeUnavailable, api.NotDelivered, "missing: b, c")
	})
}

// A leader answers a probe only after a commit, which takes long if all disks are slow.
func TestClientUsesASlowLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := &scriptedServers{roles: map[string]string{"a": "slow", "b": "follows a", "c": "follows a"}}
		c := servers.client(t, "a,b,c")
		if got, err := putWithin(c, 15*time.Second); got != "a" {
			t.Fatalf("stored at %q, %v", got, err)
		}
		for range 5 {
			if got, err := putWithin(c, 5*time.Second); got != "a" {
				t.Errorf("stored at %q, %v", got, err)
			}
		}
	})
}

func TestClientDoubtsAListOfUnknownNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := &scriptedServers{roles: map[string]string{"10.0.0.1": "unknown", "10.0.0.2": "unknown", "10.0.0.3": "unknown"}}
		wantFault(t, errOf(putWithin(servers.client(t, "10.0.0.1,10.0.0.2,10.0.0.3"), time.Second)), api.CodeUnavailable, api.NotDelivered, "not addresses")
		wantFault(t, errOf(putWithin(servers.client(t, "10.0.0.1,b,c"), time.Second)), api.CodeUnavailable, api.NotDelivered, "start them")
	})
}

func TestWaitingCallsShareTheirProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := new(scriptedServers)
		c := servers.client(t, "a,b,c")
		var callers sync.WaitGroup
		for range 100 {
			callers.Go(func() { _, _ = putWithin(c, 10*time.Second) })
		}
		wantFault(t, errOf(putWithin(c, 10*time.Second)), api.CodeUnavailable, api.NotDelivered, "c: connection refused")
		callers.Wait()
		c.Close()
		if servers.requests > 200 {
			t.Errorf("%d probes in 10 s", servers.requests)
		}
	})
}

func TestClientWarnsOfANewGeneration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		servers := new(scriptedServers)
		c := servers.client(t, "a,b,c")
		c.finder.log = slog.New(slog.NewTextHandler(&log, nil))
		for _, role := range []string{"leader", "recovered", "recovered"} {
			servers.set(map[string]string{"a": role})
			_, _ = putWithin(c, time.Second)
		}
		if strings.Count(log.String(), "may be lost") != 1 {
			t.Errorf("the log is %q", &log)
		}
	})
}
