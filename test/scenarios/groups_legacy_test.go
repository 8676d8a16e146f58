package scenarios

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// The tagged node imitates a release without groups, which reads envelopes only up to version 2.
func TestGroupWithAnOlderNode(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		old := c.Start(parley.Config{Name: "old", Cluster: cluster.Config{Tags: map[string]string{"role": "web"}}})
		var unread atomic.Int32
		rep, err := sp.ListenReplier("tcp://"+old.Cluster.BindHost()+":9000", func(_ context.Context, in sp.Inbound) []byte {
			reply := codec.Reply{Status: codec.StatusMalformed}
			if env, err := codec.ParseEnvelope(in.Body, codec.MaxBody); err == nil && in.Body[1] <= 2 {
				reply = codec.Reply{ID: env.ID}
			} else if env.Extras.Job.Group != "" {
				unread.Add(1)
			}
			b, _ := reply.Append(nil)
			return b
		}, c.SP("old", sp.Config{}))
		must(t, err)
		defer rep.Close()
		must(t, old.Cluster.Advertise(unicast.ServiceRep, ":9000"))
		front := c.Start(parley.Config{Name: "front"})
		for range 3 {
			must(t, front.Mail.Send(t.Context(), "@role=web", "small", nil))
			must(t, front.Mail.Send(t.Context(), "@role=web", "large", make([]byte, 65<<10)))
		}
		if n := unread.Load(); n != 2 {
			t.Errorf("got %d version 3 envelopes, want 2: one per topic", n)
		}
	})
}
