package cluster

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
)

func TestBroadcastsAreDirectOnlyIfAllMembersCanReceiveThem(t *testing.T) {
	const unknown, old, current = roster.BroadcastTransport(0), roster.GossipOnly, roster.DirectOrGossip
	tests := map[string]struct {
		members     int // live and current, in addition to other
		other       roster.Record
		down        time.Duration
		needsGossip bool
		peers       int
	}{
		"current member":           {members: 1, other: roster.Record{Status: roster.Alive, Broadcasts: current}, peers: 2},
		"old member":               {members: 1, other: roster.Record{Status: roster.Alive, Broadcasts: old}, needsGossip: true, peers: 1},
		"unknown member":           {members: 1, other: roster.Record{Status: roster.Alive, Broadcasts: unknown}, needsGossip: true, peers: 1},
		"old member may return":    {members: 1, other: roster.Record{Status: roster.Failed, Broadcasts: old}, needsGossip: true, peers: 1},
		"old member failed before": {members: 1, other: roster.Record{Status: roster.Failed, Broadcasts: old}, down: oldMemberGrace, peers: 1},
		"old member left":          {members: 1, other: roster.Record{Status: roster.Left, Broadcasts: old}, peers: 1},
		"member presumed failed":   {members: 1, other: roster.Record{Status: roster.Failed, Broadcasts: unknown}, peers: 1},
		"only a failed member":     {other: roster.Record{Status: roster.Failed, Broadcasts: current}, peers: 1},
		"alone":                    {other: roster.Record{Status: roster.Left, Broadcasts: current}, needsGossip: true},
		"old observer":             {members: 1, other: roster.Record{Status: roster.Alive, Broadcasts: old, Metadata: codec.Metadata{Observer: true}}, peers: 1},
		"leaf":                     {other: roster.Record{Status: roster.Alive, Metadata: codec.Metadata{Leaf: true}}},
		"at the size limit":        {members: largeCluster, other: roster.Record{Status: roster.Left}, peers: largeCluster},
		"large cluster":            {members: largeCluster + 1, other: roster.Record{Status: roster.Left}, needsGossip: true, peers: largeCluster + 1},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			n := isolated(t)
			put := func(i int, r roster.Record) {
				r.Name, r.Instance = fmt.Sprint("peer", i), uint64(1+i)
				r.Key, r.Addr = roster.Key(r.Name, r.Instance), netip.AddrPortFrom(loopback, uint16(1+i))
				n.table.Put(&r)
			}
			n.mu.Lock()
			for i := range test.members {
				put(i, roster.Record{Status: roster.Alive, Broadcasts: current})
			}
			test.other.Since = time.Now().Add(-test.down)
			put(test.members, test.other)
			n.view.countMembersLocked()
			n.mu.Unlock()
			if got := n.listDirectPeers(); got.NeedsGossip != test.needsGossip || len(got.ByInstance) != test.peers {
				t.Errorf("got NeedsGossip %v with %d peers, want %v with %d", got.NeedsGossip, len(got.ByInstance), test.needsGossip, test.peers)
			}
		})
	}
}

// transportOf relies on this behavior: older releases accept a higher maximum version, and NotifyJoin reports it.
func TestMemberlistReportsTheDelegateVersionOfAPeer(t *testing.T) {
	simulated(t, func(t *testing.T) {
		current := start(t, "node1")
		old := start(t, "node2", func(c *Config) {
			c.hooks.memberlist = func(c *memberlist.Config) { c.DelegateProtocolMax = 0 }
		})
		_, err := old.Join(t.Context(), current.Addr())
		must(t, err)
		if got := current.current("node2").Broadcasts; got != roster.GossipOnly {
			t.Errorf("the old node has the transport %v, want %v", got, roster.GossipOnly)
		}
		if got := old.current("node1").Broadcasts; got != roster.DirectOrGossip {
			t.Errorf("the current node has the transport %v, want %v", got, roster.DirectOrGossip)
		}
	})
}
