package home

import (
	"context"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	// maxLeafBacklog limits the bytes of broadcasts queued for one leaf. Beyond it, the home drops the newest ones,
	// and later offers them to the leaf. The queues of all leaves share the message buffers.
	maxLeafBacklog = 4 << 20

	// leafWindow limits the bytes of broadcasts in the socket's send buffer, where they delay other frames. A full
	// window takes 1.3 s to send at 200 kbit/s.
	leafWindow = 32 << 10

	// A full send buffer is polled twice per round trip, within these limits.
	minWindowPoll = 2 * time.Millisecond
	maxWindowPoll = 100 * time.Millisecond

	// leafDrainTime is how long a leaving home waits for its leaves' queues to drain.
	leafDrainTime = 2 * time.Second
)

// broadcastQueue holds the best-effort broadcasts that a home has yet to write to one leaf. They are queued apart from
// the connection's other frames and written last, so that a flood cannot displace membership changes or delay them for
// long.
type broadcastQueue struct {
	mu     sync.Mutex
	msgs   [][]byte
	bytes  int
	credit int         // bytes that can be written without checking the send buffer
	poll   *time.Timer // wakes the connection's writer

	needsOffer bool // the leaf may lack broadcasts that are not in the queue
}

func (q *broadcastQueue) add(msgs [][]byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, msg := range msgs {
		if q.bytes+len(msg) > maxLeafBacklog {
			q.needsOffer = true
			return
		}
		q.msgs = append(q.msgs, msg)
		q.bytes += len(msg)
	}
}

func (q *broadcastQueue) requestOffer() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.needsOffer = true
}

// appendBroadcasts appends queued broadcasts to b, until stream has about leafWindow bytes pending. An offer
// follows the last of them.
func (s *Server) appendBroadcasts(b []byte, c *Client, stream Stream) []byte {
	b, needsOffer := c.appendQueued(b, stream)
	if !needsOffer {
		return b
	}
	if offer := s.Offer(c.Record); offer != nil {
		b = control.AppendFrame(b, wire.FrameMsg, wire.Addressed(c.Record.Key, offer))
	}
	return b
}

func (c *Client) appendQueued(b []byte, stream Stream) (_ []byte, needsOffer bool) {
	q := &c.broadcasts
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.msgs) > 0 && q.credit <= 0 {
		progress := stream.Progress()
		q.credit = leafWindow - progress.Pending
		if q.credit <= 0 {
			q.wakeAfter(min(max(progress.RoundTrip/2, minWindowPoll), maxWindowPoll), c.Conn)
		}
	}
	for ; len(q.msgs) > 0 && q.credit > 0; q.msgs = q.msgs[1:] {
		start := len(b)
		b = control.AppendFrame(b, wire.FrameMsg, wire.Addressed(c.Record.Key, nil), q.msgs[0])
		q.credit -= len(b) - start
		q.bytes -= len(q.msgs[0])
		q.msgs[0] = nil
	}
	if len(q.msgs) == 0 {
		needsOffer = q.needsOffer
		q.msgs, q.needsOffer = nil, false
	}
	return b, needsOffer
}

// wakeAfter is called with q.mu held.
func (q *broadcastQueue) wakeAfter(delay time.Duration, conn *control.Conn) {
	if q.poll == nil {
		q.poll = time.AfterFunc(delay, conn.Wake)
	} else {
		q.poll.Reset(delay)
	}
}

// Broadcast queues user messages for all leaves other than observers.
func (s *Server) Broadcast(msgs [][]byte) {
	s.updateQueues(func(q *broadcastQueue) { q.add(msgs) })
}

// OfferToLeaves sends each leaf an offer after its queued broadcasts.
func (s *Server) OfferToLeaves() { s.updateQueues((*broadcastQueue).requestOffer) }

// updateQueues calls update with the queue of each leaf that receives broadcasts.
func (s *Server) updateQueues(update func(*broadcastQueue)) {
	s.Roster.RLock()
	defer s.Roster.RUnlock()
	for _, c := range s.leaves {
		if !c.Record.Observer {
			update(&c.broadcasts)
			c.Wake()
		}
	}
}

// DrainBroadcasts waits until the leaves' queues are empty, and returns the number of messages that remain.
func (s *Server) DrainBroadcasts(ctx context.Context) (left int) {
	ctx, cancel := context.WithTimeout(ctx, leafDrainTime)
	defer cancel()
	for {
		left = s.queuedBroadcasts()
		if left == 0 || !await.Sleep(ctx, maxWindowPoll/5) {
			return left
		}
	}
}

func (s *Server) queuedBroadcasts() (count int) {
	s.Roster.RLock()
	defer s.Roster.RUnlock()
	for _, c := range s.leaves {
		c.broadcasts.mu.Lock()
		count += len(c.broadcasts.msgs)
		c.broadcasts.mu.Unlock()
	}
	return count
}
