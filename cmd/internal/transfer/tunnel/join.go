package tunnel

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// End is one end of a connection. Read returns io.EOF only after a clean close.
type End interface {
	io.ReadWriter

	closeWrite() error
	// interrupt makes all reads and writes fail.
	interrupt()
	// finish closes the End. If failure is not nil, the peer gets an error after the bytes that were already written.
	// Those bytes may be discarded if ctx is done.
	finish(ctx context.Context, failure error)

	// poller returns a Read that fails with os.ErrDeadlineExceeded instead of blocking, or nil if the End has none.
	poller() func([]byte) (int, error)
	// wire returns the End's operating system socket, or nil if it has none.
	wire() net.Conn
	// lost converts an error from the socket of wire into the error to report for the End.
	lost(error) error
}

// stallTime is how long the last bytes of a broken connection wait for a reader that makes no progress.
const stallTime = 30 * time.Second

// Join copies data between a and b until both directions reach EOF, one End fails, or ctx is done. It closes both
// Ends, and returns the first failure.
func Join(ctx context.Context, a, b End) error {
	j := &joint{a: a, b: b}
	interrupted := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(interrupted)
		j.fail(context.Cause(ctx))
		j.interrupt()
	})
	there, back := newFlow(b, a), newFlow(a, b)
	var other sync.WaitGroup
	other.Go(func() { j.run(back, there) })
	j.run(there, back)
	other.Wait()
	if !stop() {
		<-interrupted
	}
	b.finish(ctx, j.failure)
	a.finish(ctx, j.failure)
	return j.failure
}

type joint struct {
	a, b    End
	once    sync.Once
	failure error
}

func (j *joint) fail(err error) { j.once.Do(func() { j.failure = err }) }

func (j *joint) interrupt() {
	j.a.interrupt()
	j.b.interrupt()
}

// run copies one direction. After a failed write, it lets the opposite direction finish, because an End that stops
// reading may still have sent data, as when a server rejects an upload.
func (j *joint) run(f, opposite *flow) {
	readErr, writeErr := f.copy()
	close(f.done)
	switch {
	case writeErr != nil:
		j.fail(writeErr)
		opposite.awaitEndOrStall()
		j.interrupt()
	case readErr != nil:
		j.fail(readErr)
		j.interrupt()
	default:
		if err := opposite.awaitEndOrLoss(); err != nil {
			j.fail(err)
			j.interrupt()
		}
	}
}

// flow is one direction of a connection.
type flow struct {
	to, from End
	hasMoved atomic.Bool
	hasEnded atomic.Bool
	done     chan struct{}
}

func newFlow(to, from End) *flow { return &flow{to: to, from: from, done: make(chan struct{})} }

func (f *flow) copy() (readErr, writeErr error) {
	source := sourceOf(f.from)
	defer source.release()
	for {
		b, err := source.next()
		if len(b) > 0 {
			if _, err := f.to.Write(b); err != nil {
				return nil, err
			}
			f.hasMoved.Store(true)
		}
		if err == io.EOF {
			f.hasEnded.Store(true)
			return nil, f.to.closeWrite()
		}
		if err != nil {
			return err, nil
		}
	}
}

func (f *flow) awaitEndOrStall() {
	f.hasMoved.Store(true)
	for f.hasMoved.Swap(false) {
		select {
		case <-f.done:
			return
		case <-time.After(stallTime):
		}
	}
}
