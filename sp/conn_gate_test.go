package sp_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// This test uses real sockets, whose reads and writes take different code paths from simulated ones.
func TestClosedGateBlocksEstablishedConnection(t *testing.T) {
	for _, c := range []struct {
		name    string
		sleeper int
		revoked bool
		size    int
	}{
		{"writer", 0, false, 1}, {"reader", 1, false, 1},
		{"large writer", 0, false, 500 << 10}, {"large reader", 1, false, 500 << 10},
		{"writer to a revoked peer", 0, true, 1}, {"reader from a revoked peer", 1, true, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			names := []string{"asker", "replier"}
			_, nodes := certified(t, names...)
			g := gate.New()
			friend.Of(nodes[c.sleeper].id).Gate.Store(g)
			var asked atomic.Int32
			replier := offerReplier(t, nodes[1], "names", &asked, sp.Config{})
			conn, err := sp.DialRequestConn(t.Context(), replier.URL(), quiet(sp.Config{Identity: nodes[0].id}))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if _, err := conn.Request(t.Context(), nil); err != nil {
				t.Fatal(err)
			}

			g.Pause()
			brief, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
			defer cancel()
			_, err = conn.Request(brief, make([]byte, c.size))
			if !errors.Is(err, context.DeadlineExceeded) || asked.Load() != 1 {
				t.Fatalf("while the gate is closed: %d requests handled, error %v, want 1 and DeadlineExceeded", asked.Load(), err)
			}
			want := int32(3)
			if errors.Is(err, sp.ErrNotSent) { // on a busy machine
				want--
			}
			if c.revoked {
				nodes[c.sleeper].revoke(names[1-c.sleeper])
				want = 1
			}
			g.Open(g.Mark())
			if _, err := conn.Request(t.Context(), nil); (err != nil) != c.revoked {
				t.Errorf("after the gate opened: got %v, want failure = %v", err, c.revoked)
			}
			testwait.For(t, "the right number of requests is handled", func() bool { return asked.Load() == want })
		})
	}
}
