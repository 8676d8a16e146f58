package scenarios

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// countingStarter answers with the body, and counts the calls of Start.
type countingStarter struct{ started atomic.Int64 }

func (*countingStarter) Handle(_ context.Context, m unicast.Message) ([]byte, error) {
	return m.Body, nil
}

func (s *countingStarter) Start(p wiring.Pending, m *unicast.Message, b *flush.Batch) bool {
	s.started.Add(1)
	p.Finish(m.Body, nil, b)
	return true
}

type completion chan error

func (c completion) Complete(_ []byte, _ string, err error, _ *flush.Batch) { c <- err }

func TestStartBetweenNodes(t *testing.T) {
	pass := func(ctx context.Context, _ *parley.Call, next func(context.Context) error) error { return next(ctx) }
	for _, row := range []struct {
		name      string
		intercept parley.Interceptor
		leaf, cut bool
		begins    bool // whether Start accepts a call by name
	}{
		{name: "members", begins: true},
		{name: "to a leaf", leaf: true, begins: true},
		{name: "with an interceptor", intercept: pass},
		{name: "through a relay", cut: true},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, h := parleytest.NewSecured(t), new(countingStarter)
				c.Start(parley.Config{Name: "hub"})
				front := c.Start(parley.Config{Name: "front", Intercept: row.intercept})
				c.SetDialable("w1", !row.leaf)
				must(t, c.Start(parley.Config{Name: "w1", Handler: h}).Enter("workers"))
				must(t, front.Cluster.WaitForNode(t.Context(), "w1", cluster.GroupService+"workers"))
				if row.cut {
					c.CutLink("front", "w1")
				}
				must(t, front.Mail.Send(t.Context(), "w1", "t", nil))
				for _, to := range []string{"w1", "@workers"} {
					result, before := make(completion, 1), h.started.Load()
					begins := friend.Of(front.Mail).Start(t.Context(), new(wiring.Call), codec.KindSend, to, "t", nil, time.Minute, wiring.CallOptions{}, result, nil)
					if begins {
						must(t, <-result)
					}
					if fast := h.started.Load() > before; fast != begins || to == "w1" && begins != row.begins {
						t.Errorf("to %s: Start returned %v and the Starter ran = %v, want %v for both", to, begins, fast, row.begins)
					}
				}
			})
		})
	}
}
