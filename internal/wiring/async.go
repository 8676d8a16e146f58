package wiring

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/net/flush"
)

// This file declares the asynchronous forms of calls and handlers, with which the agent avoids a goroutine for each
// message. Package unicast implements them.

// A Call holds the state of an asynchronous call. It may be reused once its Completion has been called.
type Call struct {
	State interface{ Cancel() } // belongs to package unicast, which sets it at the first use
}

// Cancel cancels the call, unless it has completed or was never started.
func (c *Call) Cancel() {
	if c.State != nil {
		c.State.Cancel()
	}
}

// Completion receives the result of a Call.
type Completion interface {
	// Complete is called once with the result, while the Messenger holds no locks. It must not block or retain
	// reply. For a call to a group, member is the name that unicast.ReportNode would report; otherwise it is "". b
	// may be nil.
	Complete(reply []byte, member string, err error, b *flush.Batch)
}

// Starter is a unicast.Handler that can answer messages asynchronously, without a blocked goroutine for each one.
// M is unicast.Message.
//
// Some messages go to Handle instead of Start: Accepted messages, queries, messages that had to wait, and messages from
// this node. A Starter that is wrapped in middleware or another Handler is treated as an ordinary Handler.
type Starter[M any] interface {
	// Start begins handling a Send or Request whose sender is waiting for the result. If it returns true, it
	// must arrange for [Pending.Finish] to be called. If it returns false, it must have done nothing, and the
	// message is passed to Handle. Start must not block, or retain m or m.Body.
	Start(p Pending, m *M, b *flush.Batch) bool
}

// Pending is a message that a Starter has accepted but not yet answered. Package unicast documents its methods.
type Pending interface {
	Finish(reply []byte, err error, b *flush.Batch)
	Err() error
	Deadline() time.Time // when the sender stops waiting
}

// JobStarter is the asynchronous form of the function that is reserved for a topic of jobs. It takes ownership of body,
// and must not block. It must arrange for answer to be called once, as [Pending.Finish] would be.
type JobStarter func(ctx context.Context, from string, body []byte, answer func(reply []byte, err error, b *flush.Batch))
