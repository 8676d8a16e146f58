package session

import (
	"cmp"
	"context"

	"github.com/parley-mesh/parley/internal/control/frame"
)

func (s *session) listMembers(f *frame.FromClient) error {
	c, err := s.openCall(f.Ref, f.Type, 0)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.ctx, cmp.Or(f.Timeout, s.Timeout))
	c.cancel = cancel
	// Use a lane, because the list may be long, and may have to wait for the services of other nodes.
	s.lanes.addJob(laneOf(f.Type, ""), 0, func(*lane) {
		defer cancel()
		_ = s.awaitValueSpace(s.ctx) // fails only if the client has disconnected
		members, err := s.Agent.Members(ctx)
		if err != nil {
			c.finish(frame.FromAgent{Type: frame.TypeFault, Error: s.fault(err, false)})
			return
		}
		c.finish(frame.FromAgent{Type: frame.TypeResult, Members: members})
	})
	return nil
}
