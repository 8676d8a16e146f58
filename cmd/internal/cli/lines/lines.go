// Package lines implements --lines for package cli, which sends each line of the input as a message.
//
// [Send] keeps many messages in flight, using an agentconn.Pipeline where possible, and reports their results in input
// order. Its memory use is independent of the input's size. The first line is sent alone, so a wrong node name or
// topic fails only one message.
package lines

import (
	"context"
	"io"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
)

// Config says how lines are sent. Send calls only Deliver concurrently.
type Config struct {
	Message   api.Delivery  // each line is its Body; see Key
	Skip      int64         // lines at the start of the input that are not sent; they keep their numbers
	Timeout   time.Duration // of each message, from its beginning or from the latest answer to another
	Parallel  int           // messages under way, up to agentconn.MaxCalls; 0: as many as finish well within Timeout
	KeepGoing bool          // after a line has failed
	Brief     bool          // Report needs no successes after the first line, which makes pushes and publishes cheaper

	// Deliver sends the first line, and all lines if there is no pipeline.
	Deliver func(context.Context, api.Delivery) (api.Result, error)
	// Open connects to the agent, also after it has restarted. It is nil if there is no agent.
	Open func(context.Context, time.Duration) (*agentconn.Pipeline, error)

	// Report gets the result of each line, in order. An error stops the sending.
	Report func(Result) error
	// Idle is called before each wait. settled says that no line is under way. An error stops the sending.
	Idle func(settled bool) error
}

// Result is what became of a line.
type Result struct {
	Line int64 // from 1
	Size int64 // in bytes
	Took time.Duration
	api.Result
	Err error
}

// Key returns the idempotency key of a line, if the Message has key.
func Key(key string, line int64) string { return key + "/" + strconv.FormatInt(line, 10) }

// Send sends the lines of in until its end, a failure or the end of ctx. It returns when each line
// that it has begun has its result.
//
// A read of in cannot be interrupted, so one goroutine may outlast Send until its read returns.
func Send(ctx context.Context, in io.Reader, cfg Config) Summary {
	input, done := make(chan batch), make(chan struct{})
	defer close(done)
	go (&reader{source: in, limit: api.MaxMessage}).feed(cfg.Skip, input, done)
	s := newSender(ctx, cfg, input)
	defer s.close()
	s.run(ctx)
	return s.summary
}
