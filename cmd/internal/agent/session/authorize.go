package session

import "github.com/parley-mesh/parley/internal/control/frame"

// authorize checks the client's rights for a frame, for both the fast and the slow path. A frame type that is not
// listed here is restricted to the agent's owner.
func (s *session) authorize(f *frame.FromClient) error {
	if f.IsMessage() {
		return s.Rights.Check(f.Type, f.Topic)
	}
	switch f.Type {
	case frame.TypeListen:
		return s.Rights.CheckListener(f.Listener)
	case frame.TypeSubscribe:
		return s.Rights.CheckSubscription(f.Listener)
	case frame.TypeMapGet, frame.TypeMapList, frame.TypeMapWatch:
		return s.Rights.CheckReadMap(f.Map.Name)
	case frame.TypeMapSet, frame.TypeMapDelete, frame.TypeMapHold:
		return s.Rights.CheckWriteMap(f.Map.Name)
	case frame.TypeMembers:
		return s.Rights.CheckMembers()
	case frame.TypeAudience, frame.TypeQuery:
		return s.Rights.CheckQuery(f.Topic)
	case frame.TypeJob:
		return nil // Agent.Job checks the rights
	case frame.TypeMaps:
		return nil // its result has only the maps that the client may read
	case frame.TypeHello, frame.TypeFlush, frame.TypeAnswer, frame.TypeReport, frame.TypeDrain, frame.TypeCancel:
		return nil // these affect only this session's own operations
	}
	return s.Rights.CheckOwner("a frame of type " + f.Type)
}
