package cluster

import (
	"sync"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// maxLeafBacklog bounds the bytes of the broadcasts that wait for one leaf. All leaves share the messages themselves.
const maxLeafBacklog = 4 << 20

// broadcastQueue holds the best-effort broadcasts that a home has yet to write to one leaf. They are queued apart from
// the connection's other frames and written last, so that a flood neither displaces nor delays membership changes.
type broadcastQueue struct {
	mu    sync.Mutex
	msgs  [][]byte
	bytes int
}

// add queues a user message, and reports false if the queue is full.
func (q *broadcastQueue) add(msg []byte) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.bytes+len(msg) > maxLeafBacklog {
		return false
	}
	q.msgs = append(q.msgs, msg)
	q.bytes += len(msg)
	return true
}

// appendFrames moves up to about feedBatch bytes of messages to b, as frames for the leaf key.
func (q *broadcastQueue) appendFrames(b []byte, key string) []byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	for end := len(b) + feedBatch; len(q.msgs) > 0 && len(b) < end; q.msgs = q.msgs[1:] {
		b = control.AppendFrame(b, wire.FrameMsg, wire.Addressed(key, nil), q.msgs[0])
		q.bytes -= len(q.msgs[0])
		q.msgs[0] = nil
	}
	if len(q.msgs) == 0 {
		q.msgs = nil
	}
	return b
}

// broadcast queues a user message for this home's leaves, and returns how many of their queues were full.
func (hs *homeServer) broadcast(msg []byte) (dropped int) {
	hs.node.mu.RLock()
	defer hs.node.mu.RUnlock()
	for _, c := range hs.leaves {
		switch {
		case c.record.Observer:
		case c.broadcasts.add(msg):
			c.conn.Wake()
		default:
			dropped++
		}
	}
	return dropped
}
