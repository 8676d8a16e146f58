package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestRepeatedWakeupsDoNotPostponeRejoin(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "a", func(c *Config) { c.RetryJoin = []string{"127.0.0.1:1"} })
		tick := time.NewTicker(20 * time.Millisecond)
		defer tick.Stop()
		testwait.For(t, "three rounds were made", func() bool {
			<-tick.C
			n.roster.RequestRejoin()
			return n.Stats().RejoinAttempts >= 3
		})
	})
}

// In a cluster of 1,000 with 400 members that failed hours ago, a node seldom dials one.
func TestOldFailuresAreSeldomDialled(t *testing.T) {
	testwait.Heavy(t)
	simulated(t, func(t *testing.T) {
		n := start(t, "a", onLAN, withLog(&recorder{}))
		n.roster.Lock()
		for i := range 1400 {
			r := testRecord(fmt.Sprint("node", i), 1, 1, Alive)
			r.Addr = netip.AddrPortFrom(loopback, uint16(i+1))
			if i < 400 {
				r.Status, r.Since = roster.Failed, time.Now().Add(-3*time.Hour)
			}
			n.roster.StoreLocked(r)
		}
		n.roster.Unlock()
		time.Sleep(5 * time.Minute)
		if dials := n.Stats().RejoinAttempts; dials > 10 {
			t.Errorf("got %d dials in five minutes, want at most 10", dials)
		}
	})
}

func TestExpiredMemberIsNotDialled(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n, r := start(t, "a"), testRecord("b", 1, 1, Failed)
		r.Addr, r.Since = netip.AddrPortFrom(loopback, 1), time.Now().Add(5*time.Second-FailedRetention)
		n.roster.Lock()
		n.roster.StoreLocked(r)
		n.roster.Unlock()
		time.Sleep(30 * time.Second)
		before := n.Stats().RejoinAttempts
		if time.Sleep(30 * time.Second); before == 0 || n.Stats().RejoinAttempts != before {
			t.Errorf("got %d dials before the member expired and %d in all, want some before and none after", before, n.Stats().RejoinAttempts)
		}
	})
}

func TestMissingSeedsAreLoggedHourly(t *testing.T) {
	testwait.Heavy(t)
	simulated(t, func(t *testing.T) {
		log := &recorder{}
		n := start(t, "a", onLAN, withLog(log), func(c *Config) {
			c.RetryJoin = []string{"127.0.0.1:1", "unknown"}
			c.hooks.lookup = func(context.Context, string, string) ([]netip.Addr, error) { return nil, errors.New("no such host") }
		})
		time.Sleep(90 * time.Minute)
		must(t, n.Close())
		for _, msg := range []string{"cannot reach a node", "cannot use a seed"} {
			if lines := strings.Count(strings.Join(log.lines, ""), msg); lines != 2 {
				t.Errorf("%q was logged %d times, want 2", msg, lines)
			}
		}
	})
}
