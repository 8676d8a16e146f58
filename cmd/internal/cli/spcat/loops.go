package spcat

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// Times holds the timeouts of Send, Ask and Talk. Zero means no timeout.
type Times struct {
	Send    time.Duration // for queueing one message, including the wait for a peer
	Receive time.Duration // for an answer, or for the next message
}

// Sent counts the messages that the socket has queued.
type Sent struct {
	Messages int
	Bytes    int64
	Complete bool // the input has ended
}

// Send sends all bodies of in. The counts are valid even on error.
func Send(ctx context.Context, in Input, send Sender, t Times) (s Sent, err error) {
	for {
		body, err := in.Next(ctx)
		if errors.Is(err, io.EOF) {
			s.Complete = true
			return s, nil
		}
		if err != nil {
			return s, err
		}
		if err := sendOne(ctx, send, body, t.Send); err != nil {
			return s, err
		}
		s.Messages++
		s.Bytes += int64(len(body))
	}
}

func sendOne(ctx context.Context, send Sender, body []byte, timeout time.Duration) error {
	one, cancel := withOptionalTimeout(ctx, timeout)
	defer cancel()
	err := send(one, body)
	if err != nil && ctx.Err() == nil && errors.Is(one.Err(), context.DeadlineExceeded) {
		return &TimeoutError{What: "a message was not accepted", Time: timeout, Sending: true, Err: err}
	}
	return err
}

// Ask sends the questions of in one at a time and prints the answers. It returns a *TimeoutError if a question gets
// no answer in time.
func Ask(ctx context.Context, in Input, ask Asker, p *Printer, t Times) (asked, answers int, err error) {
	for {
		question, err := in.Next(ctx)
		if errors.Is(err, io.EOF) {
			return asked, answers, nil
		}
		if err != nil {
			return asked, answers, err
		}
		before := answers
		one, cancel := withOptionalTimeout(ctx, t.Receive)
		err = ask(one, question, func(m Message) error {
			if err := p.Print(m); err != nil {
				return err
			}
			answers++
			return nil
		})
		timedOut := errors.Is(one.Err(), context.DeadlineExceeded) && ctx.Err() == nil
		cancel()
		switch {
		case err == nil:
		case timedOut && answers == before:
			return asked, answers, &TimeoutError{What: "no reply arrived", Time: t.Receive, Err: err}
		default:
			return asked, answers, err
		}
		asked++
	}
}

// Talk sends the bodies of in, which may be nil, and receives concurrently. It returns when intake.Receive returns. If
// linger is not 0, it returns at the latest linger after sending the last body.
func Talk(ctx context.Context, in Input, send Sender, receive Receiver, intake *Intake, t Times, linger time.Duration) (s Sent, err error) {
	if in == nil {
		return Sent{Complete: true}, intake.Receive(ctx, receive)
	}
	talking, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	done := make(chan struct{})
	go func() {
		defer close(done)
		var err error
		s, err = Send(talking, in, send, t)
		if err != nil {
			cancel(err)
		} else if linger > 0 && await.Sleep(talking, linger) {
			cancel(errDone)
		}
	}()
	err = intake.Receive(talking, receive)
	cancel(errDone)
	<-done
	if errors.Is(err, errDone) {
		err = nil
	}
	return s, err
}
