package unicast

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/flush"
)

// Completion gets the result of a call that [Messenger.Start] began.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Request].
type Completion interface {
	// Complete is called once. It must not block or keep reply. member is the node that a group chose. b may be nil.
	Complete(reply []byte, member string, err error, b *flush.Batch)
}

// Call is the memory of a call that [Messenger.Start] begins. It may be used again once Complete has been called.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Request].
type Call struct{}

// Start begins a Send or Request that no goroutine waits for. It never blocks, and never calls then itself.
// False means that nothing was done, and that the caller must use Send or Request.
//
// ctx has no deadline. Its headers go with the message, and its end cancels the call within some milliseconds.
// body must not change until Complete. The message leaves when b is flushed.
// The results are those of Send or Request with that timeout.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Request].
func (m *Messenger) Start(ctx context.Context, c *Call, kind codec.Kind, node, topic string, body []byte, timeout time.Duration, then Completion, b *flush.Batch) bool {
	return false
}

// Cancel is like cancelling the context of Send or Request. It may race with the completion, but not with the next Start of c.
func (c *Call) Cancel() {}
