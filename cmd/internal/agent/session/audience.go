package session

import (
	"cmp"
	"context"

	"github.com/parley-mesh/parley/internal/control/frame"
)

// listAudience responds with the nodes that a query addresses. The client then sends an ordinary request to each.
func (s *session) listAudience(f *frame.FromClient) error {
	c, err := s.openCall(f.Ref, f.Type, 0)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.ctx, cmp.Or(f.Timeout, s.Timeout))
	c.cancel = cancel
	to := f.SendOptions
	go func() { // stopped by ctx; counted in s.work
		defer cancel()
		audience, err := s.Agent.Audience(ctx, to)
		if err != nil {
			c.fail("", err)
			return
		}
		c.finish(frame.FromAgent{Type: frame.TypeResult, Audience: &audience})
	}()
	return nil
}
