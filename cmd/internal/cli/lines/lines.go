// Package lines implements --lines for package cli, which sends each line of the input as a message.
//
// [Send] keeps many messages in flight, in the agent's session if there is one, and reports their results in input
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

// MaxParallel is the most lines that can be in flight, which is the agent's limit on the calls of a session.
const MaxParallel = 1024

// Config controls how lines are sent. Of its functions, only Deliver is called concurrently.
type Config struct {
	Message   api.Delivery  // template for each message; the line becomes its Body, and its key is derived with Key
	Skip      int64         // number of initial lines to skip; they still count for line numbers
	Timeout   time.Duration // per message; restarts whenever another message gets a response
	Parallel  int           // maximum messages in flight, up to MaxParallel; 0 adapts to Timeout
	KeepGoing bool          // continue after a line fails
	Brief     bool          // successes after the first line need not be reported, which makes pushes and publishes cheaper

	// Deliver sends the first line, and all lines if there is no agent.
	Deliver func(context.Context, api.Delivery) (api.Result, error)
	// Open returns the agent's session, and is called again if that has closed. It is nil if there is no agent.
	Open func(context.Context, time.Duration) (*agentconn.SharedSession, error)

	// Report gets the result of each line, in order. An error stops the sending.
	Report func(Result) error
	// Idle is called before each wait. settled reports whether no line is in flight. An error stops the sending.
	Idle func(settled bool) error
}

type Result struct {
	Line int64 // starts at 1
	Size int64 // in bytes
	Took time.Duration
	api.Result
	Err error
}

func Key(key string, line int64) string { return key + "/" + strconv.FormatInt(line, 10) }

// Send sends the lines of in until the input ends, a line fails or ctx is cancelled. It returns once every line that
// it has started has a result.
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
