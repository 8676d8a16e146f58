package unicast

import (
	"slices"

	"github.com/parley-mesh/parley/codec"
)

// A Stream lasts only as long as this node would open or accept it again.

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
	if group != "" && !m.mayEnter(s.node, group) {
		if _, err := m.dir.Lookup(s.node, ServiceRep); err == nil { // nothing is known of one that is not listed
			s.forbid(withText(ErrForbidden, s.node+" may not enter "+group))
		}
	}
}

// mayEnter reports whether the policy accepts node as a member of group. A decorator that has groups may still hide
// MayEnter. The list of members applies the policy too, and is only stricter: it omits a node that has exited the group.
func (m *Messenger) mayEnter(node, group string) bool {
	if m.deps.groupPolicy != nil {
		return m.deps.groupPolicy.MayEnter(node, group)
	}
	if m.cfg.identity == nil {
		return true
	}
	if m.groups.dir == nil {
		return false
	}
	members, _ := m.groups.dir.GroupMembers(group) // after an error, those that are known
	return slices.Contains(members, node)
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
