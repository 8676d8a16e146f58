package sp

import (
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Bus sends each message to all its peers and receives their messages (SP BUS). It does not forward messages,
// so the sockets must form a full mesh; see [Bus.Join].
type Bus struct {
	*Socket
	*inbox
}

// NewBus returns a Bus with no connections. It fails if cfg is invalid.
func NewBus(cfg Config) (_ *Bus, err error) {
	b := &Bus{inbox: newInbox()}
	if b.Socket, err = b.inbox.newSocket(receiving(wire.Bus, b.inbox, acceptAll), cfg); err != nil {
		return nil, err
	}
	return b, nil
}

// Send queues the concatenated parts for every peer. It behaves as [Publisher.Send].
func (b *Bus) Send(parts ...[]byte) error {
	return b.publish("send to all at", nil, parts)
}

// Join offers and follows name, so that all buses that join it form a full mesh. The errors are
// those of [Socket.Offer].
func (b *Bus) Join(node Node, name string) (bound string, err error) { return b.join(node, name) }

// SendOnly drops all further incoming messages; see [Peer.SendOnly].
func (b *Bus) SendOnly() { b.sendOnly.Store(true) }

// Star sends each message to all its peers, and forwards each peer's messages to the others. It implements
// mangos' STAR protocol, which NNG and nanomsg do not support.
//
// The connections must form a tree, which is why there is no Join method. In a cycle, messages are repeated
// until they have passed through eight sockets.
type Star struct {
	*Socket
	*inbox
}

// NewStar returns a Star with no connections. Typically, one Star listens and the others dial it. NewStar
// fails if cfg is invalid.
func NewStar(cfg Config) (_ *Star, err error) {
	t := &Star{inbox: newInbox()}
	if t.Socket, err = t.inbox.newSocket(receiving(wire.Star, t.inbox, t.forward), cfg); err != nil {
		return nil, err
	}
	return t, nil
}

func (t *Star) forward(l *link, frame []byte) ([]byte, error) {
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
