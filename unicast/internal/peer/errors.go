package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// Package unicast returns these errors as the causes of failed calls.
var (
	ErrBusy             = wiring.ErrBusy
	ErrClosed     error = closedError{}
	ErrReplaced         = errors.New("the node has restarted")
	ErrWrongReply       = errors.New("the reply belongs to another message")

	errNodeDead     = errors.New("the node has failed")
	errMoved        = errors.New("the node has moved or left")
	errUnresponsive = errors.New("the node does not respond")
	errNoConnection = fmt.Errorf("no connection within %v", DialTimeout)
	errNoCallBack   = fmt.Errorf("%w: the node is a leaf, which cannot be dialed directly, and has not called back yet; its link may be slow or down", errNoConnection)
)

type closedError struct{}

func (closedError) Error() string        { return "messenger closed" }
func (closedError) Is(target error) bool { return target == net.ErrClosed }

// A Failure explains why no connection is available. Nothing was sent.
type Failure struct {
	URL string // empty if the Directory has no endpoint
	Err error
}

func NodeFailed(err error) bool {
	var dead wiring.FailedNode
	return errors.As(err, &dead) && dead.NodeFailed()
}

// IsLocal reports whether a connection failure was caused by this node or by a limit, so that a retry would not help.
func IsLocal(err error) bool {
	return errors.Is(err, ErrBusy) || errors.Is(err, ErrClosed) || errors.As(err, new(*sp.URLError))
}

// Cause strips the operation and address from an error of package sp, because the caller's error already includes
// both.
func Cause(err error) error {
	switch e := err.(type) {
	case *wiring.SocketError:
		err = e.Err
	case *sp.DrainError:
		err = e.Err
	}
	if call, ok := err.(*os.SyscallError); ok {
		err = call.Err // drops the prefix of "connect: connection refused"
	}
	return err
}

func dialCause(err error) error {
	if op, ok := err.(*net.OpError); ok {
		err = op.Err
	}
	return Cause(err)
}

// Busy returns the error for a call whose ctx was done while it waited at a limit.
func Busy(ctx context.Context, limit int, what string) error {
	return fmt.Errorf("%w: %d %s: %w", ErrBusy, limit, what, await.Cause(ctx))
}

func TooManyCalls(calls int, cause error) error {
	return fmt.Errorf("%w: %d requests in flight, which is the current limit per peer (the handler or the link is at capacity, or Config.InFlight is too low): %w", ErrBusy, calls, cause)
}
