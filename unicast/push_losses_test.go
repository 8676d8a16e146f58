package unicast

import (
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// Only the most recent peers keep their own counters, but the total covers all peers.
func TestLossesAreBounded(t *testing.T) {
	var l losses
	const n = 5 * lossyPeers
	for i := range n {
		l.lost(fmt.Sprint("gone", i), peer.ErrReplaced, 2, 30)
		l.lost("always", ErrClosed, 1, 10)
		l.dropped(fmt.Sprint("invented", i), func(d *DroppedPushes) { d.Busy++ })
	}
	if got, want := l.sum(), (LostPushes{NodeGone: 2 * n, Closed: n, Bytes: 40 * n}); got != want {
		t.Errorf("got total %+v, want %+v", got, want)
	}
	peers := make(map[string]PeerStats)
	l.addTo(peers)
	if len(peers) > 4*lossyPeers {
		t.Errorf("got %d remembered peers, want at most %d", len(peers), 4*lossyPeers)
	}
	if got, want := peers["always"].PushesLost, (LostPushes{Closed: n, Bytes: 10 * n}); got != want {
		t.Errorf("constantly active peer: got %+v, want %+v", got, want)
	}
	for i := n - lossyPeers + 1; i < n; i++ {
		if s := peers[fmt.Sprint("gone", i)]; s.Node == "" || s.PushesLost != (LostPushes{NodeGone: 2, Bytes: 30}) {
			t.Fatalf("recent receiver: got %+v, want NodeGone 2 and 30 bytes", s)
		}
		if s := peers[fmt.Sprint("invented", i)]; s.PushesDropped != (DroppedPushes{Busy: 1}) {
			t.Fatalf("recent sender: got %+v, want Busy 1", s)
		}
	}
}
