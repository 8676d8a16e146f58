package sharedoutbox

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// scriptedServers is a Transport whose nodes each have a role. A node that executes a call returns its name as the ID.
type scriptedServers struct {
	mu       sync.Mutex
	roles    map[string]string // "leader", "recovered", "slow", "single", "candidate", "frozen", "unknown" or "follows NAME"; other nodes are down
	requests int

	roundTrip time.Duration
}

func (*scriptedServers) Reserve(string, func(context.Context, string, []byte) ([]byte, error)) error {
	return nil
}

func (s *scriptedServers) RoundTrip(string) time.Duration { return s.roundTrip }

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
	case "candidate":
		return encodeFrame(&reply{Redirect: new(redirect), Generation: 1}, payload{})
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

func (s *scriptedServers) requestCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.requests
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

func TestClientFindsTheLeaderWhateverTheOthersDo(t *testing.T) {
	property.Check(t, 200, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			servers := new(scriptedServers)
			c, _ := NewClient(t.Context(), []string{"a", "b", "c"}, servers, slog.New(slog.DiscardHandler))
			defer c.Close()
			for range 3 {
				leader := rapid.SampledFrom([]string{"a", "b", "c", "d"}).Draw(t, "leader")
				roles := make(map[string]string)
				for _, name := range []string{"a", "b", "c", "d"} {
					roles[name] = rapid.SampledFrom([]string{"down", "frozen", "unknown", "follows", "follows a", "follows x"}).Draw(t, name)
				}
				if leader == "d" { // d is not in the client's list
					roles["b"] = "follows d"
				}
				roles[leader] = "leader"
				servers.set(roles)
				if got, err := putWithin(c, time.Second); got != leader {
					t.Fatalf("with %v, got a store at %q and %v, want it at %s", roles, got, err, leader)
				}
				time.Sleep(15 * time.Second) // until the probes of frozen servers have expired
			}
		})
	})
}

func TestSingleHostIsUsedOnlyUntilTheOutboxIsReplicated(t *testing.T) {
	for name, c := range map[string]struct {
		list, want string
		roles      map[string]string
	}{
		"it redirects":          {"a", "b", map[string]string{"a": "follows b", "b": "leader"}},
		"it is growing":         {"a,b,c", "a", map[string]string{"a": "single", "b": "follows"}},
		"another one leads":     {"a,b,c", "b", map[string]string{"a": "single", "b": "leader"}},
		"another has a replica": {"a,b,c", "", map[string]string{"a": "single", "b": "candidate"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			servers := &scriptedServers{roles: c.roles}
			if got, err := putWithin(servers.client(t, c.list), time.Second); got != c.want {
				t.Errorf("%s: got a store at %q and %v, want it at %q", name, got, err, c.want)
			}
		})
	}
	synctest.Test(t, func(t *testing.T) {
		servers := &scriptedServers{roles: map[string]string{"a": "leader"}}
		c := servers.client(t, "a,b,c")
		_, _ = putWithin(c, time.Second)
		servers.set(map[string]string{"b": "single"})
		if got, _ := putWithin(c, time.Second); got != "" {
			t.Errorf("after a leader has replied, got a store at the single host %s, want none", got)
		}
	})
}

func TestRedirectsAddALimitedNumberOfValidServers(t *testing.T) {
	c := new(scriptedServers).client(t, "a")
	c.finder.learnLocked(&redirect{Leader: "not a name"})
	for i := range 20 {
		c.finder.learnLocked(&redirect{Leader: fmt.Sprint("node", i)})
	}
	if got := slices.Sorted(maps.Keys(c.finder.servers)); len(got) != 16 || c.finder.isServer("not a name") {
		t.Errorf("got the servers %q, want 16 valid names", got)
	}
}

func TestProbesRunOnlyWhileACallIsSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := &scriptedServers{roles: map[string]string{"a": "leader"}}
		c := servers.client(t, "a,b,c")
		_, _ = putWithin(c, time.Second)
		for _, step := range []struct {
			role, wantError string
			wantRequests    int
		}{
			{"leader", "", 1},
			{"frozen", "its leader, a, did not respond in time", 1 + 1 + 2*5}, // b and c are probed every 150 ms after 300 ms
		} {
			time.Sleep(time.Second)
			before := servers.requestCount()
			servers.set(map[string]string{"a": step.role})
			_, err := putWithin(c, time.Second)
			if got := servers.requestCount() - before; got != step.wantRequests || !strings.Contains(fmt.Sprint(err), step.wantError) {
				t.Errorf("%s: got %d requests and %v, want %d and %q", step.role, got, err, step.wantRequests, step.wantError)
			}
		}
	})
}

func TestMostRecentRedirectExplainsAnOutage(t *testing.T) {
	for name, c := range map[string]struct {
		ageOfB, ageOfC time.Duration
		isRouteLost    bool
		want           string
	}{
		"b is newer":             {time.Minute, time.Hour, true, "b"},
		"c is newer":             {time.Hour, time.Minute, true, "c"},
		"during a slow call":     {slowCall - 1, time.Hour, false, "b"},
		"from an earlier outage": {slowCall, time.Hour, false, "its leader, a, did not respond in time"},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := new(scriptedServers).client(t, "a,b,c").finder
			for server, age := range map[string]time.Duration{"b": c.ageOfB, "c": c.ageOfC} {
				f.servers[server] = &probeState{next: time.Now().Add(-age), reply: &reply{Redirect: &redirect{Reason: server}}}
			}
			if !c.isRouteLost {
				f.lostAt = time.Time{}
			}
			if got := f.explain().Reason; got != c.want {
				t.Errorf("%s: got %q, want %q", name, got, c.want)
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
			t.Errorf("got a store at %q and %v, want it at b", got, err)
		}
		servers.set(map[string]string{"b": "frozen", "c": "leader"})
		if got, err := c.Retry(t.Context(), "@g/1"); got != "c" {
			t.Errorf("got a retry at %q and %v, want it at c", got, err)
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
			t.Fatalf("got a store at %q and %v, want it at a", got, err)
		}
		for range 5 {
			if got, err := putWithin(c, 5*time.Second); got != "a" {
				t.Errorf("got a store at %q and %v, want it at a", got, err)
			}
		}
	})
}

func TestClientSuspectsAListOfOnlyUnknownNodes(t *testing.T) {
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
		if servers.requests < 100 || servers.requests > 200 {
			t.Errorf("got %d probes in 10 s, want 100 to 200", servers.requests)
		}
	})
}

func TestClientWarnsOfANewGeneration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		servers := new(scriptedServers)
		c := servers.client(t, "a,b,c")
		c.finder.log = slog.New(slog.NewTextHandler(&log, nil))
		for _, step := range []struct {
			role     string
			warnings int
		}{{"leader", 0}, {"leader", 0}, {"single", 0}, {"recovered", 1}, {"recovered", 1}} {
			servers.set(map[string]string{"a": step.role})
			_, _ = putWithin(c, time.Second)
			if got := strings.Count(log.String(), "may be lost"); got != step.warnings {
				t.Errorf("after a reply as %s, got %d warnings, want %d", step.role, got, step.warnings)
			}
		}
	})
}

func (*scriptedServers) IsOutdated(string) bool { return false }
