// Package link carries calls between the gossip consumers of two nodes, over a control connection to the gossip port.
// Many calls share a connection, so that they need not pay for a handshake each, as memberlist's own streams do.
// Package wire defines the frames.
package link

import (
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

const (
	// HeartbeatInterval is the heartbeat interval of a link's control connection.
	HeartbeatInterval = 2 * time.Second

	// partSize is small enough that a slow link shows progress between two heartbeats.
	partSize = 16 << 10

	// window limits the bytes of unanswered requests on a link. Each request also counts as callCost, for its goroutine
	// and its reply.
	window   = 16 << 20
	callCost = 64 << 10
)

// A message is a request or a reply that waits to be written.
type message struct {
	wire.CallPart
	isStarted bool   // some of it has been written
	written   func() // if not nil, called when the last part is about to be written
}

// A sendQueue holds the messages that one end of a link has yet to write. It is safe for concurrent use.
type sendQueue struct {
	mu       sync.Mutex
	messages []*message
}

func (q *sendQueue) add(m *message, conn *control.Conn) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.messages = append(q.messages, m)
	conn.Wake()
}

// withdraw removes m, unless some of it has been written.
func (q *sendQueue) withdraw(m *message) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !m.isStarted {
		q.messages = slices.DeleteFunc(q.messages, func(other *message) bool { return other == m })
	}
	return !m.isStarted
}

// appendFrames implements control.Handler.More.
func (q *sendQueue) appendFrames(b []byte) []byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.messages) > 0 && len(b) < 4*partSize {
		m := q.messages[0]
		m.isStarted = true
		if len(m.Body) > partSize {
			b = control.AppendFrame(b, wire.FrameCallPart, m.Head(), m.Body[:partSize])
			m.Body = m.Body[partSize:]
			continue
		}
		b = control.AppendFrame(b, wire.FrameCall, m.Head(), m.Body)
		if m.written != nil {
			m.written()
		}
		q.messages[0] = nil
		q.messages = q.messages[1:]
	}
	return b
}

// An assembler joins the parts of the messages that arrive on a link.
type assembler struct{ body []byte }

// add takes a FrameCallPart or a FrameCall. After a FrameCall, m is the whole message.
func (a *assembler) add(kind byte, part wire.CallPart, conn *control.Conn) (m wire.CallPart, isWhole bool) {
	if kind == wire.FrameCallPart {
		a.body = append(a.body, part.Body...)
		conn.Send(wire.FrameTaken, nil)
		return m, false
	}
	if a.body != nil {
		part.Body, a.body = append(a.body, part.Body...), nil
	}
	return part, true
}
