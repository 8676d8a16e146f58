package cluster

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

func onDemand(c *Config) { c.wired().NoPrefetch = true }

// overflowService is a service of advertiseMany(20) that does not fit in the metadata. Its port is 20019.
const overflowService = "name-0019/pub"

// providerLog records the sets of Providers, each as "node1:4000 node2:4001".
type providerLog struct {
	stop func()
	mu   sync.Mutex
	sets []string
}

func follow(t *testing.T, n *Node, service string) *providerLog {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	f := &providerLog{stop: func() { cancel(); running.Wait() }}
	running.Go(func() {
		for set := range n.Providers(ctx, service) {
			var all []string
			for node, e := range set {
				all = append(all, node+e.URL[strings.LastIndex(e.URL, ":"):])
			}
			slices.Sort(all)
			f.mu.Lock()
			f.sets = append(f.sets, strings.Join(all, " "))
			f.mu.Unlock()
		}
	})
	t.Cleanup(f.stop)
	return f
}

// expect sleeps for after, checks the latest set, and returns all sets so far.
func (f *providerLog) expect(t *testing.T, after time.Duration, want string) []string {
	t.Helper()
	time.Sleep(after)
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.sets) == 0 || f.sets[len(f.sets)-1] != want {
		t.Fatalf("after %v: got sets %q, want the last to be %q", after, f.sets, want)
	}
	return slices.Clone(f.sets)
}

// demandPair starts an owner of 20 services and the group "@workers", and a node that fetches on demand.
func demandPair(t *testing.T, start func(testing.TB, string, ...option) *Node) (owner, n *Node) {
	owner, n = start(t, "owner", onDemand), start(t, "node", onDemand)
	advertise(t, owner, "unicast-rep", ":4000")
	advertiseMany(t, owner, 20)
	must(t, owner.Enter("workers"))
	join(t, n, owner)
	time.Sleep(5 * time.Second)
	return owner, n
}

func expectQueries(t *testing.T, n *Node, want uint64) {
	t.Helper()
	time.Sleep(5 * time.Second)
	if got := n.Stats().Services.Asked; got != want {
		t.Fatalf("%s has sent %d queries, want %d", n.Name(), got, want)
	}
}

func TestOnDemandNodeFetchesOnlyWatchedServices(t *testing.T) {
	for _, name := range []string{"plain", "identities"} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				start := start
				if name == "identities" {
					start = newPKI(t).start
				}
				owner, n := demandPair(t, start)
				eager := start(t, "eager")
				join(t, eager, owner)

				follow(t, n, "unicast-rep").expect(t, 0, "owner:4000")
				follow(t, n, "other/pub").expect(t, 0, "")
				watch(t, n)
				_, _, _ = n.Groups(), friend.Of(n).Recipients(""), n.Stats()
				if _, err := n.GroupMembers("@role=web"); !errors.Is(err, ErrEmptyGroup) {
					t.Errorf("GroupMembers by tag: got %v, want ErrEmptyGroup", err)
				}
				if _, err := n.Lookup("owner", "other/pub"); !errors.Is(err, ErrNoService) {
					t.Errorf("Lookup of a service that the filter excludes: got %v, want ErrNoService", err)
				}
				if m, _ := n.Member("owner"); !m.Stale || len(m.Tags) > 0 {
					t.Errorf("got owner %+v, want it stale and without tags", m)
				}
				expectQueries(t, n, 0)

				f := follow(t, n, overflowService)
				f.expect(t, time.Second, "owner:20019")
				advertise(t, owner, "another-name/pub", ":2")
				time.Sleep(time.Second)
				advertise(t, owner, overflowService, ":1")
				if sets := f.expect(t, time.Second, "owner:1"); len(sets) != 2 {
					t.Errorf("got sets %q, want two and none empty", sets)
				}
				expectQueries(t, n, 3)

				f.stop()
				advertise(t, owner, overflowService, ":3")
				expectQueries(t, n, 3)
				if e, err := n.Lookup("owner", overflowService); !errors.Is(err, ErrNotFetched) {
					t.Errorf("Lookup with an outdated copy = %v, %v; want ErrNotFetched", e, err)
				}
				expectQueries(t, n, 4)
				agree(t, owner, n, eager)
			})
		})
	}
}

// The owner has no filter, so a fetch starts. Providers must report the withdrawal without waiting for that fetch.
func TestWithdrawalFromMetadataNeedsNoFetch(t *testing.T) {
	simulated(t, func(t *testing.T) {
		owner, n := start(t, "owner"), start(t, "node", onDemand)
		advertise(t, owner, "first", ":4000")
		advertiseMany(t, owner, 20)
		join(t, n, owner)
		f := follow(t, n, "first")
		f.expect(t, 5*time.Second, "owner:4000")
		tapQueries(n) // queries are lost
		must(t, owner.Withdraw("first"))
		f.expect(t, 5*time.Second, "")
	})
}

func TestReadsThatWaitForTheFetch(t *testing.T) {
	for name, read := range map[string]func(context.Context, *Node) error{
		"node":     func(ctx context.Context, n *Node) error { return n.FetchServices(ctx, "owner", "") },
		"group":    func(ctx context.Context, n *Node) error { return n.FetchServices(ctx, "@workers", "") },
		"all":      func(ctx context.Context, n *Node) error { return n.FetchServices(ctx, "", "") },
		"offer":    func(ctx context.Context, n *Node) error { return n.WaitForNode(ctx, "owner", overflowService) },
		"a member": func(ctx context.Context, n *Node) error { return n.WaitForNode(ctx, "@workers") },
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				_, n := demandPair(t, start)
				must(t, read(testContext(t), n))
				names, err := n.GroupMembers("workers")
				if m, _ := n.Member("owner"); err != nil || len(names) != 1 || m.Stale || len(m.Services) != 22 {
					t.Errorf("got group %v, %v and owner %+v; want one member, not stale, with 22 services", names, err, m)
				}
				expectQueries(t, n, 1)
			})
		})
	}
}

func TestFollowerSeesOwnerRestart(t *testing.T) {
	simulated(t, func(t *testing.T) {
		owner, n := demandPair(t, start)
		f := follow(t, n, overflowService)
		f.expect(t, time.Second, "owner:20019")
		must(t, owner.Close())
		owner = start(t, "owner") // without a filter
		advertiseMany(t, owner, 20)
		advertise(t, owner, overflowService, ":1")
		join(t, owner, n)
		f.expect(t, 2*time.Second, "owner:1")
		if _, err := n.Lookup("owner", GroupService+"workers"); !errors.Is(err, ErrNoService) {
			t.Errorf("Lookup of the earlier instance's service: got %v, want ErrNoService", err)
		}
	})
}

// A member that answers no queries delays readers only once, and is never reported as offering nothing.
func TestUnresponsiveOwnerKeepsItsKnownServices(t *testing.T) {
	simulated(t, func(t *testing.T) {
		owner, n := demandPair(t, start)
		advertise(t, n, overflowService, ":1")
		f := follow(t, n, "name-0018/pub")
		f.expect(t, time.Second, "owner:20018")
		tapQueries(n)
		advertise(t, owner, "another-name/pub", ":2")
		time.Sleep(n.settings.profile.queryTimeout)

		if !friend.Of(n).Recipients("another-name/pub")["owner"] {
			t.Error("the owner is not among the recipients")
		}
		if _, err := n.Lookup("owner", "name-0018/pub"); err != nil {
			t.Errorf("Lookup of a watched service: %v", err)
		}
		if names, err := n.GroupMembers("workers"); len(names) != 1 || !errors.Is(err, ErrNotFetched) {
			t.Errorf("during the fetch: GroupMembers = %v, %v; want one member and ErrNotFetched", names, err)
		}
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		if err := n.FetchServices(ctx, "", ""); !errors.Is(err, ErrNotFetched) || !errors.Is(err, context.Canceled) {
			t.Errorf("cancelled context: got %v, want ErrNotFetched and context.Canceled", err)
		}
		follow(t, n, overflowService).expect(t, 2*n.settings.profile.queryTimeout, "node:1")

		began := time.Now()
		if err := n.FetchServices(testContext(t), "", ""); !errors.Is(err, ErrNotFetched) || !strings.Contains(err.Error(), "owner") || time.Since(began) > 0 {
			t.Errorf("overdue fetch: got %v after %v, want ErrNotFetched for the owner immediately", err, time.Since(began))
		}
		if names, err := n.GroupMembers("workers"); len(names) != 1 || err != nil {
			t.Errorf("once the fetch is overdue: GroupMembers = %v, %v; want one member, nil", names, err)
		}
		if _, err := n.Lookup("owner", "another-name/pub"); !errors.Is(err, ErrNotFetched) {
			t.Errorf("Lookup of the new service: got %v, want ErrNotFetched", err)
		}
		f.expect(t, 0, "owner:20018")
	})
}

// Providers yields again when an overdue node leaves, even though the set is unchanged.
func TestWatchersAreNotifiedWhenOverdueNodeLeaves(t *testing.T) {
	simulated(t, func(t *testing.T) {
		owner, n := demandPair(t, start)
		tapQueries(n)
		if got := n.Overdue(overflowService); len(got) != 0 {
			t.Errorf("a fetch that has just started is overdue: %v", got)
		}
		f := follow(t, n, overflowService)
		before := f.expect(t, 3*n.settings.profile.queryTimeout, "")
		for _, service := range []string{overflowService, "@workers", ""} {
			if got := n.Overdue(service); !errors.Is(got["owner"], ErrNotFetched) {
				t.Errorf("Overdue(%q) = %v, want ErrNotFetched for the owner", service, got)
			}
		}
		if got := len(n.Overdue("@role=web")) + len(n.Overdue("unicast-rep")); got != 0 {
			t.Error("a lookup that the metadata answers is overdue")
		}
		must(t, owner.Leave(testContext(t)))
		if after := f.expect(t, time.Second, ""); len(after) != len(before)+1 || len(n.Overdue(overflowService)) != 0 {
			t.Errorf("got sets %q and overdue nodes %v, want one more set and none overdue", after, n.Overdue(overflowService))
		}
	})
}

func TestUnfetchedMemberOfGroupFails(t *testing.T) {
	simulated(t, func(t *testing.T) {
		owner, n := demandPair(t, start)
		must(t, owner.Close())
		waitStatus(t, n, "owner", Failed)
		if in, other := friend.Of(n).Expected("@workers", 0), friend.Of(n).Expected("@other", 0); !errors.Is(in["owner"], ErrFailed) || len(other) > 0 {
			t.Errorf("Expected returned %v for the group and %v for another, want the failed owner and nothing", in, other)
		}
	})
}

// The service filter shrinks and finally disappears as the tags need its space.
func TestTagsDisplaceServiceFilter(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		n := w.start(t, "node1")
		advertiseMany(t, n, 30)
		var sizes []int
		for size := range 2 * valid.MaxTagValue {
			tags := map[string]string{"a": strings.Repeat("x", size/2), "b": strings.Repeat("x", size-size/2)}
			if err := n.SetTags(tags); err != nil {
				break
			}
			sizes = append(sizes, len(n.roster.Self().Filter))
		}
		if got := slices.Compact(sizes); got[0] != 32 || got[1] != 31 || got[len(got)-1] != 0 {
			t.Errorf("got filter sizes %v, want 32, 31 and down to 0", got)
		}
	})
}
