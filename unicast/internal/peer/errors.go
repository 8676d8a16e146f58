package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// Causes that package unicast passes on.
var (
	ErrBusy             = errors.New(wiretext.Busy)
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

// Failure says why there is no connection. Nothing was sent.
type Failure struct {
	URL string // empty if the Directory has none
	Err error
}

// NodeFailed reports whether a Lookup error says that the node is dead.
func NodeFailed(err error) bool {
	var dead wiring.FailedNode
	return errors.As(err, &dead) && dead.NodeFailed()
}

// IsLocal reports whether a failure to connect has its cause in this node or in a limit, so that no retry helps.
func IsLocal(err error) bool {
	return errors.Is(err, ErrBusy) || errors.Is(err, ErrClosed) || errors.As(err, new(*sp.URLError))
}

// Cause strips the operation and address from an error of package sp. The caller's error names both.
func Cause(err error) error {
	switch e := err.(type) {
	case *wiring.SocketError:
		err = e.Err
	case *sp.DrainError:
		err = e.Err
	}
	if call, ok := err.(*os.SyscallError); ok {
		err = call.Err // not "connect: connection refused"
	}
	return err
}

// dialCause is Cause for an error of the dialer.
func dialCause(err error) error {
	if op, ok := err.(*net.OpError); ok {
		err = op.Err
	}
	return Cause(err)
}

// Busy is the error of a call whose ctx ended while it waited at a limit.
func Busy(ctx context.Context, limit int, what string) error {
	return fmt.Errorf("%w: %d %s: %w", ErrBusy, limit, what, await.Cause(ctx))
}

// TooManyCalls is the error of a call that stopped waiting at the limit of calls in flight because of cause.
func TooManyCalls(calls int, cause error) error {
	return fmt.Errorf("%w: %d requests in flight, which is the current limit per peer (Config.InFlight): %w", ErrBusy, calls, cause)
}
