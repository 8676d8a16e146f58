package unicast

import "github.com/parley-mesh/parley/codec"

// A Stream lasts only as long as this node would open or accept it again.

// enterPolicy is a Directory that knows who may be a member of a group; *cluster.Node is one.
type enterPolicy interface{ MayEnter(node, group string) bool }

// checkCaller aborts an accepted Stream that its opener may no longer have. caller names the connection of a frame.
func (s *Stream) checkCaller(caller string) {
	id := s.set.m.cfg.identity
	if id == nil || s.opener || caller == "" {
		// There is no policy, this node has opened the stream, or the frame names no caller to check.
		return
	}
	p, err := id.Known(caller)
	if err == nil && !id.Allows(p, "stream", s.topic) {
		err = ErrForbidden
	}
	s.mu.Lock()
	s.caller = caller // a renewed certificate may have other tags
	s.mu.Unlock()
	if err != nil {
		s.forbid(err)
	}
}

// checkPolicy covers the Streams on which no frame arrives, and those that were opened at a group.
func (s *Stream) checkPolicy() {
	m := s.set.m
	s.mu.Lock()
	caller, group := s.caller, s.group
	s.mu.Unlock()
	s.checkCaller(caller)
	if dir, ok := m.dir.(enterPolicy); ok && group != "" && !dir.MayEnter(s.node, group) {
		if _, err := m.dir.Lookup(s.node, ServiceRep); err == nil { // nothing is known of one that is not listed
			s.forbid(withText(ErrForbidden, s.node+" may not enter "+group))
		}
	}
}

// noteGroup records that the peer was chosen as a member of group.
func (s *Stream) noteGroup(group string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.group = group
}

func (s *Stream) forbid(cause error) {
	s.mu.Lock()
	open := s.ctx.Err() == nil
	s.abortLocked(cause, codec.StreamResetProgram, cause.Error())
	s.mu.Unlock()
	if open {
		s.set.m.quiet.Warn("aborted a stream that is no longer allowed", "peer", s.node, "topic", s.topic, "err", cause)
	}
}
