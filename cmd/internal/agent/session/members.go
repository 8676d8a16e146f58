package session

import (
	"cmp"
	"context"

	"github.com/parley-mesh/parley/internal/control/frame"
)

// listMembers answers with the nodes of the cluster.
func (s *session) listMembers(f *frame.FromClient) error {
	c, err := s.openCall(f.Ref, f.Type, 0)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.ctx, cmp.Or(f.Timeout, s.Timeout))
	c.cancel = cancel
	// In a lane, since the list may be long, and may have to wait for the services of other nodes.
	s.lanes.addJob(laneOf(f.Type, ""), 0, func(*lane) {
		defer cancel()
		_ = s.awaitValueSpace(s.ctx) // it fails only when nobody reads the result
		members, err := s.Agent.Members(ctx)
		if err != nil {
			c.finish(frame.FromAgent{Type: frame.TypeFault, Error: s.fault(err, false)})
			return
		}
		c.finish(frame.FromAgent{Type: frame.TypeResult, Members: members})
	})
	return nil
}
