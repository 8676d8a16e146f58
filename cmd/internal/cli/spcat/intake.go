package spcat

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/text/display"
)

// Intake prints incoming messages until Count have arrived. It is safe for concurrent use.
type Intake struct {
	Printer *Printer
	Count   int           // messages to receive; 0: no limit
	Idle    time.Duration // the longest wait for a message; 0: no limit

	once     sync.Once
	mu       sync.Mutex
	taken    int
	finished int
	failed   error
	done     chan struct{} // closed when Count messages are handled, or printing failed
	arrived  chan struct{} // signalled for each message
}

func (in *Intake) init() {
	in.once.Do(func() {
		in.done = make(chan struct{})
		in.arrived = make(chan struct{}, 1)
	})
}

// Take prints m. It returns false once Count is reached or printing has failed. If it returns true, the caller must
// call Finish.
func (in *Intake) Take(m Message) bool {
	in.init()
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.failed != nil || in.Count > 0 && in.taken == in.Count {
		return false
	}
	if err := in.Printer.Print(m); err != nil {
		in.failed = err
		close(in.done)
		return false
	}
	in.taken++
	select {
	case in.arrived <- struct{}{}:
	default:
	}
	return true
}

func (in *Intake) Finish() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.finished++
	if in.Count > 0 && in.finished == in.Count && in.failed == nil {
		close(in.done)
	}
}

func (in *Intake) Taken() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.taken
}

// Wait returns when Count messages are handled, printing fails, or ctx is done. If Idle passes without a message, it
// returns a *TimeoutError, or nil if Count is 0 and at least one message has arrived.
func (in *Intake) Wait(ctx context.Context) error {
	in.init()
	var idle <-chan time.Time
	var timer *time.Timer
	if in.Idle > 0 {
		timer = time.NewTimer(in.Idle)
		defer timer.Stop()
		idle = timer.C
	}
	for {
		select {
		case <-in.done:
			in.mu.Lock()
			defer in.mu.Unlock()
			return in.failed
		case <-in.arrived:
			if timer != nil {
				timer.Reset(in.Idle)
			}
		case <-idle:
			return in.idleError()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (in *Intake) idleError() error {
	taken := in.Taken()
	switch {
	case taken > 0 && in.Count == 0:
		return nil
	case taken == 0:
		return &TimeoutError{What: "no message arrived", Time: in.Idle}
	}
	return &TimeoutError{What: fmt.Sprintf("%s of %d arrived, and no more", display.Count(taken, "message"), in.Count), Time: in.Idle}
}

// Receive calls receive and prints its messages, until Wait returns.
func (in *Intake) Receive(ctx context.Context, receive Receiver) error {
	in.init()
	reading, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	done := make(chan error, 1)
	go func() {
		for {
			m, err := receive(reading)
			if err != nil {
				cancel(err)
				done <- err
				return
			}
			if !in.Take(m) {
				done <- nil
				return
			}
			in.Finish()
		}
	}()
	err := in.Wait(reading)
	cancel(errDone)
	<-done
	return err
}
