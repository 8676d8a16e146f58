package cluster

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
)

func TestBroadcastsAreDirectOnlyIfAllMembersCanReceiveThem(t *testing.T) {
	tests := map[string]struct {
		members     int // live and gossiped, in addition to other
		other       roster.Record
		needsGossip bool
		peers       int
	}{
		"gossiped member":         {members: 1, other: roster.Record{Status: roster.Alive, Gossiped: true}, peers: 2},
		"member not gossiped yet": {members: 1, other: roster.Record{Status: roster.Alive}, needsGossip: true, peers: 1},
		"member presumed failed":  {members: 1, other: roster.Record{Status: roster.Failed}, peers: 1},
		"only a failed member":    {other: roster.Record{Status: roster.Failed, Gossiped: true}, peers: 1},
		"alone":                   {other: roster.Record{Status: roster.Left, Gossiped: true}, needsGossip: true},
		"observer":                {members: 1, other: roster.Record{Status: roster.Alive, Metadata: codec.Metadata{Observer: true}}, peers: 1},
		"leaf":                    {other: roster.Record{Status: roster.Alive, Metadata: codec.Metadata{Leaf: true}}},
		"at the size limit":       {members: largeCluster, other: roster.Record{Status: roster.Left}, peers: largeCluster},
		"large cluster":           {members: largeCluster + 1, other: roster.Record{Status: roster.Left}, needsGossip: true, peers: largeCluster + 1},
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
				put(i, roster.Record{Status: roster.Alive, Gossiped: true})
			}
			put(test.members, test.other)
			n.view.countMembersLocked()
			n.mu.Unlock()
			if got := n.listDirectPeers(); got.NeedsGossip != test.needsGossip || len(got.ByInstance) != test.peers {
				t.Errorf("got NeedsGossip %v with %d peers, want %v with %d", got.NeedsGossip, len(got.ByInstance), test.needsGossip, test.peers)
			}
		})
	}
}
