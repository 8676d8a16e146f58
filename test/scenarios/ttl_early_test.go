package scenarios

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

// Each reply takes two seconds, and so says little about the receiver's clock.
func TestSlowRepliesDoNotMakeRequestsExpire(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		reply := make([]byte, 512<<10)
		c.Start(parley.Config{Name: "worker", Handler: parley.HandlerFunc(func(context.Context, parley.Message) ([]byte, error) {
			return reply, nil
		})})
		web := c.Start(parley.Config{Name: "web"})
		c.SetLinks(parleytest.Link{Rate: 2_000_000})
		for range 15 {
			_, err := web.Mail.Request(t.Context(), "worker", "t", nil, parley.TTL(time.Second))
			must(t, err)
		}
	})
}
