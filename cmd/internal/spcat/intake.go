package spcat

import (
	"context"
	"sync"
	"time"
)

// Intake prints incoming messages until Count have arrived. It is safe for concurrent use.
type Intake struct {
	Printer *Printer
	Count   int           // messages wanted; 0: without end
	Idle    time.Duration // that may pass without a message; 0: without end

	once     sync.Once
	mu       sync.Mutex
	taken    int
	finished int
	failed   error
	over     chan struct{} // closed when there is enough, or printing failed
	arrived  chan struct{} // has an element after a message
}

func (in *Intake) init() {
	in.once.Do(func() {
		in.over = make(chan struct{})
		in.arrived = make(chan struct{}, 1)
	})
}

// Take prints m. It returns false once Count is reached or printing has failed. After true,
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
		close(in.over)
		return false
	}
	in.taken++
	select {
	case in.arrived <- struct{}{}:
	default:
	}
	return true
}

// Finish marks a taken message as handled.
func (in *Intake) Finish() {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.finished++; in.Count > 0 && in.finished == in.Count && in.failed == nil {
		close(in.over)
	}
}

// Taken is how many messages were taken.
func (in *Intake) Taken() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.taken
}

// Wait returns when Count messages are handled, printing fails, ctx ends, or Idle passes
// without a message. The last is a *TimeoutError, unless messages have arrived and Count is 0.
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
		case <-in.over:
			in.mu.Lock()
			defer in.mu.Unlock()
			return in.failed
		case <-in.arrived:
			if timer != nil {
				timer.Reset(in.Idle)
			}
		case <-idle:
			return in.silence()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// silence is what it means that nothing comes any more.
func (in *Intake) silence() error {
	taken := in.Taken()
	switch {
	case taken > 0 && in.Count == 0:
		return nil
	case taken == 0:
		return &TimeoutError{What: "no message came", Time: in.Idle}
	}
	return &TimeoutError{What: count(taken, "message") + " of " + number(in.Count) + " came, and no more", Time: in.Idle}
}

// Receive has receive wait for messages until Wait would return.
func (in *Intake) Receive(ctx context.Context, receive Receiver) error {
	in.init()
	reading, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	done := make(chan error, 1)
	go func() { // ended by the cancel below, and waited for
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
	cancel(errEnough)
	<-done
	return err
}
