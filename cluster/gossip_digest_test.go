package cluster

import (
	"errors"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestRepairIsDelayedAndBacksOff(t *testing.T) {
	c := &comparison{agreed: time.Now()}
	now := time.Now()
	const delay, most = 2 * time.Second, 20 * time.Second
	met := func(same bool) bool { return c.repairDue(same, now, delay, most) }
	for range 5 {
		if met(false) {
			t.Fatal("repaired before gossip had time to spread")
		}
	}
	now = now.Add(delay)
	if met(true) || met(false) {
		t.Fatal("repaired after one difference, and with a recent agreement")
	}
	now = now.Add(delay)
	if !met(false) {
		t.Fatal("not repaired after two differences that were a full delay apart")
	}
	c = &comparison{agreed: time.Now()}
	now = time.Now().Add(delay)
	if met(false) {
		t.Fatal("repaired after one difference")
	}
	if !met(false) {
		t.Fatal("not repaired after two differences")
	}
	// If repairs do not remove the difference, they back off.
	repairs := 0
	for range 120 {
		now = now.Add(time.Second)
		if met(false) {
			repairs++
		}
	}
	if repairs < 4 || repairs > 12 {
		t.Errorf("got %d repairs in two minutes, want 4 to 12", repairs)
	}
	// An occasional matching digest does not reset the backoff.
	repairs = 0
	for i := range 600 {
		now = now.Add(time.Second)
		if met(i%10 == 0) {
			repairs++
		}
	}
	if repairs < 10 || repairs > 40 {
		t.Errorf("got %d repairs in ten minutes with some matching digests, want 10 to 40", repairs)
	}
	// After a quiet period, a new difference is repaired without backoff.
	now = now.Add(most * 2)
	met(true)
	now = now.Add(delay)
	if met(false) || !met(false) {
		t.Error("a new difference is not repaired")
	}
}

// missedJoin starts three nodes such that a has missed the join of late. Periodic state exchanges are off, so
// memberlist never repairs that.
func missedJoin(t *testing.T) (a, hub, late *Node) {
	t.Helper()
	w := newPartition()
	never := func(c *Config) {
		c.hooks.memberlist = func(m *memberlist.Config) { m.PushPullInterval = 0 }
	}
	a, hub = w.start(t, "a", 0, never), w.start(t, "hub", 1, never)
	join(t, hub, a)
	converge(t, a, hub)
	w.set(true)
	late = w.start(t, "late", 1, never)
	join(t, late, hub)
	// memberlist transmits the update four times, to two nodes every 100 ms.
	time.Sleep(time.Second)
	w.set(false)
	if status(a, "hub") != Alive || status(a, "late") != "" {
		t.Fatalf("hub is %q and late is %q, want alive and unknown", status(a, "hub"), status(a, "late"))
	}
	return a, hub, late
}

func TestRepairRecoversMissedJoin(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a, hub, late := missedJoin(t)
		converge(t, a, hub, late)
		if a.Stats().Repairs+hub.Stats().Repairs+late.Stats().Repairs == 0 {
			t.Error("the nodes converged without a repair")
		}
	})
}

func TestRepairRecoversMissedJoinWhileTagsKeepChanging(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a, hub, late := missedJoin(t)
		stop := make(chan struct{})
		var wg sync.WaitGroup
		wg.Go(func() {
			tick := time.NewTicker(300 * time.Millisecond)
			defer tick.Stop()
			for i := 0; ; i++ {
				select {
				case <-tick.C:
					_ = hub.SetTags(map[string]string{"i": strconv.Itoa(i)})
				case <-stop:
					return
				}
			}
		})
		defer wg.Wait()
		defer close(stop)
		converge(t, a, hub, late)
	})
}

func TestClustersStayApart(t *testing.T) {
	simulated(t, func(t *testing.T) {
		in := func(cluster string) option { return func(c *Config) { c.Cluster = cluster } }
		blue := start(t, "node1", in("blue"))
		for _, other := range []string{"red", ""} {
			n := start(t, "node1", in(other))
			_, err := n.Join(testContext(t), blue.Addr())
			if err == nil || len(n.Members()) != 1 || len(blue.Members()) != 1 {
				t.Fatalf("cluster %q joining blue: got error %v, want a failure and no new members", other, err)
			}
			if want := "seed " + blue.Addr() + " closed the connection: it belongs to another cluster"; !errors.Is(err, ErrHungUp) || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got error %v, want ErrHungUp with %q", other, err, want)
			}
		}
		second := start(t, "node2", in("blue"), withKey("0123456789abcdef"))
		third := start(t, "node3", in("blue"), withKey("0123456789abcdef"))
		join(t, third, second)
		converge(t, second, third)
		if largest := second.port.MaxPacket(); largest != 1400-2-29-(2+4)-3-2 {
			t.Errorf("got the payload limit %d, want %d", largest, 1400-2-29-(2+4)-3-2)
		}
		bag := attach(t, third)
		if err := second.port.SendPacket(second.port.Peers().ByInstance[third.instance], make([]byte, second.port.MaxPacket())); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "the largest message arrives", func() bool { return len(bag.got()) > 0 })
	})
}
