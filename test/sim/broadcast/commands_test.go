//go:build integration

package broadcast

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

// command broadcasts as "parley broadcast --join" does, and reports whether a member took the message in time. It calls
// joined before it sends.
func (w *world) command(name string, seed *parley.Node, timeout time.Duration, joined func()) bool {
	cfg := w.BareConfig(cluster.Config{Name: name, Observer: true, Logger: w.logger()})
	cfg.RetryJoin = []string{seed.Addr()}
	node, err := cluster.Start(cfg)
	must(w.t, err)
	b, err := broadcast.Open(node, nil, nil, broadcast.Config{Logger: w.logger()})
	must(w.t, err)
	_, err = node.Bootstrap(w.t.Context())
	must(w.t, err)
	joined()
	w.sendWith(name, b)
	ctx, cancel := context.WithTimeout(w.t.Context(), timeout)
	defer cancel()
	isTaken := friend.Of(b).AwaitCarrier(ctx)
	must(w.t, node.Leave(w.t.Context()))
	must(w.t, b.Close())
	return isTaken
}

func TestCommandSucceedsIfAMemberHasItsMessage(t *testing.T) {
	for name, c := range map[string]struct {
		roundTrip time.Duration
		cut       []string
		want      bool
	}{
		"LAN":                {want: true},
		"satellite":          {roundTrip: 600 * ms, want: true},
		"a member is silent": {cut: []string{"node1"}, want: true},
		"no member responds": {cut: []string{"node0", "node1"}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				nodes := w.members(2)
				w.SetLinks(parleytest.Link{RoundTrip: c.roundTrip})
				time.Sleep(settleTime)
				isTaken := w.command("command", nodes[0], 10*time.Second, func() {
					for _, member := range c.cut {
						w.Cut(member)
					}
				})
				if _, missing := w.tally("node0"); isTaken != c.want || (missing == 0) != c.want {
					t.Errorf("got %v, and node0 lacks %d messages; want %v", isTaken, missing, c.want)
				}
			})
		})
	}
}

func TestPastCommandsAddLittleToLaterTraffic(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(5)
		measure := func() (bytes int) {
			w.SetLinks(parleytest.Link{RoundTrip: 80 * ms})
			defer w.SetLinks(parleytest.Link{})
			time.Sleep(5 * time.Minute)
			before := w.Traffic()
			for i := range 100 {
				w.send(nodes[i%5])
				time.Sleep(1100 * ms) // at this interval, digests often differ
			}
			return w.Traffic() - before
		}
		before := measure()
		for i := range 200 {
			w.command(fmt.Sprint("command", i), nodes[0], time.Second, func() {})
			time.Sleep(300 * ms)
		}
		if after, missing := measure(), w.wantCounted(nodes...); after > 2*before || missing > 0 {
			t.Errorf("the traffic rose from %d to %d bytes, and %d messages are missing", before, after, missing)
		}
	})
}
