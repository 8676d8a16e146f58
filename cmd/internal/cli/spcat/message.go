package spcat

import (
	"context"
	"errors"
	"time"
)

type Message struct {
	Body []byte
	From string // the peer's address
	Node string // the node that provides the name, if --dial was given a name
	Peer string // the peer's authenticated name, or ""
	Time time.Time
}

// Sender sends one message. It returns nil once the message is queued.
type Sender func(ctx context.Context, body []byte) error

type Receiver func(ctx context.Context) (Message, error)

// Asker sends a question and calls answered for each answer.
type Asker func(ctx context.Context, question []byte, answered func(Message) error) error

type TimeoutError struct {
	What    string // the event that did not happen
	Time    time.Duration
	Sending bool  // the limit is --send-timeout, not --recv-timeout
	Err     error // the known cause, or nil
}

func (e *TimeoutError) Error() string {
	s := e.What + " within " + e.Time.String()
	if e.Err != nil {
		s += ": " + e.Err.Error()
	}
	return s
}

func (e *TimeoutError) Unwrap() []error { return []error{context.DeadlineExceeded, e.Err} }

// errDone is the cause with which sending and receiving cancel each other after a normal finish.
var errDone = errors.New("done")

func withOptionalTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if d <= 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, d)
}
