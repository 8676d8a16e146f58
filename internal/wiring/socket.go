package wiring

import "github.com/parley-mesh/parley/internal/net/flush"

// This file declares the asynchronous requests and replies of SP connections. Package sp implements them.

// An AsyncRequest is a request whose outcome goes to a Recipient. It may be reused once Recipient.Replied or Err has
// been called.
type AsyncRequest interface {
	Abandon(cause error)
	Err() error
}

// Recipient is notified once of the outcome of an AsyncRequest. Its methods must not block.
type Recipient interface {
	// Replied is called with the reply, on the goroutine that reads the connection. That goroutine flushes b
	// afterward. Replied must not retain reply.
	Replied(reply []byte, b *flush.Batch)

	// Failed is called when the request fails, while the connection's lock is held. The Recipient must call
	// AsyncRequest.Err afterward, but not from within Failed.
	Failed()
}

// A PendingRequest is a queued request. It is not safe for concurrent use. The caller must call Result exactly once.
type PendingRequest interface {
	Done() <-chan struct{}
	Failed() bool
	Result() ([]byte, error)
}

// Later is a received request that will be answered asynchronously. It counts as a running handler until Reply or Drop
// is called. Its fields belong to package sp.
type Later struct {
	Conn interface {
		ReplyLater(r Later, head, body []byte, b *flush.Batch)
		DropLater(r Later)
	}
	Cost       int
	Header     [12]byte
	HeaderSize uint8
}

// Reply queues head and body as the reply, which is sent when b is flushed. It never blocks and retains
// neither slice. Their combined size must not exceed sp.Config.MaxMessage.
func (r Later) Reply(head, body []byte, b *flush.Batch) { r.Conn.ReplyLater(r, head, body, b) }

// Drop completes the request without a reply.
func (r Later) Drop() { r.Conn.DropLater(r) }
