package sp

import "github.com/parley-mesh/parley/sp/internal/wire"

// Star sends each message to all its peers and forwards theirs to the others (mangos' STAR; NNG
// and nanomsg lack it).
//
// The connections must form a tree, which is why there is no Join. In a cycle messages repeat
// until they have passed eight sockets.
type Star struct {
	*Socket
	*inbox
}

// NewStar returns a star without connections. Usually one star listens and the others dial it.
// It fails for an invalid Config.
func NewStar(cfg Config) (_ *Star, err error) {
	t := &Star{inbox: newInbox()}
	if t.Socket, err = t.inbox.newSocket(receiving(wire.Star, t.inbox, t.pass), cfg); err != nil {
		return nil, err
	}
	return t, nil
}

// pass passes a message on, and keeps it.
func (t *Star) pass(l *link, frame []byte) ([]byte, error) {
	body, err := l.cutHops(frame, wire.MaxHops-1)
	if body != nil && len(t.snapshot()) > 1 {
		t.sendAll(l, []byte{0, 0, 0, frame[wire.WordSize-1] + 1}, body)
	}
	return body, err
}

// Send queues the concatenated parts for every peer. It behaves as [Publisher.Send].
func (t *Star) Send(parts ...[]byte) error {
	return t.publish("send to all at", make([]byte, wire.WordSize), parts)
}

// SendOnly drops all further incoming messages, after forwarding them; see [Peer.SendOnly].
func (t *Star) SendOnly() { t.sendOnly.Store(true) }
