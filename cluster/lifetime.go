package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/await"
)

// lifetime tells a node's parts when it stops, and owns their goroutines. It needs no lock.
type lifetime struct {
	ctx        context.Context // ends, with the cause, when the node begins to stop
	cancel     context.CancelCauseFunc
	goodbye    context.Context // ends when the goodbye is cut short
	cutGoodbye context.CancelFunc
	tasks      await.TaskGroup
	ended      atomic.Bool   // the goodbye is over, and lookups fail
	done       chan struct{} // closed when the goroutines have ended too
}

// begin makes a zero lifetime ready for use.
func (l *lifetime) begin() {
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	l.goodbye, l.cutGoodbye = context.WithCancel(context.Background())
	l.done = make(chan struct{})
}

func (l *lifetime) stopping() bool { return l.ctx.Err() != nil }

// spawn runs f on a goroutine that the node waits for, unless it is stopping. Node.mu may be held.
func (l *lifetime) spawn(f func()) bool { return l.tasks.Start(f) }

// closedError is what methods return when the node has stopped or is about to.
func (l *lifetime) closedError(op string) error {
	if cause := context.Cause(l.ctx); errors.Is(cause, ErrNameTaken) {
		return fmt.Errorf("cluster: %s: %w (%w)", op, ErrClosed, cause)
	}
	return fmt.Errorf("cluster: %s: %w", op, ErrClosed)
}
