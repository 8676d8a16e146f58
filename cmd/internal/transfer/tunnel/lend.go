package tunnel

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
)

// To lend its End, a command sends one byte, with its socket attached if possible. The agent responds with one of
// these bytes.
const (
	// socketTaken means that the agent uses the socket directly for as long as the control connection is open. One
	// final frame on the control connection reports the result.
	socketTaken = 't'

	// sendFrames means that no socket arrived, so the data must be sent in frames. This applies to standard input, to
	// Windows, and to a forwarded control socket.
	sendFrames = 'f'
)

// Lend is like [Join], but joins local to a connection that the agent holds. control is the command's connection to
// that agent.
func Lend(ctx context.Context, control *net.UnixConn, local End) error {
	agent := newFramedEnd(control)
	stop := context.AfterFunc(ctx, agent.interrupt)
	defer stop()
	own, _ := local.(*socketEnd)
	var err error
	if offer(control, own) == socketTaken && own != nil {
		_ = own.conn.Close() // closing any earlier makes macOS discard the socket in transit
		err = agent.readHead()
		_ = control.Close()
	} else {
		err = Join(ctx, local, agent) // Join also detects a broken control connection
	}
	switch {
	case err == nil || err == io.EOF:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case agent.peerFault != nil:
		return agent.peerFault
	}
	return err
}

// offer sends the first byte and returns the agent's response, or 0 on failure. own may be nil.
func offer(control *net.UnixConn, own *socketEnd) byte {
	if own == nil || socket.Lend(control, own.conn) != nil {
		_, _ = control.Write([]byte{0})
	}
	var answer [1]byte
	_, _ = io.ReadFull(control, answer[:])
	return answer[0]
}

// Borrow returns the End that a command lends over control. It takes ownership of control.
func Borrow(ctx context.Context, control *net.UnixConn) (End, error) {
	command := newFramedEnd(control)
	stop := context.AfterFunc(ctx, command.interrupt)
	defer stop()
	conn, err := socket.Borrow(control)
	if errors.Is(err, socket.ErrNoDescriptor) {
		_, _ = control.Write([]byte{sendFrames}) // a write error resurfaces in the first Read
		return command, nil
	}
	if err != nil {
		_ = control.Close()
		return nil, err
	}
	_, _ = control.Write([]byte{socketTaken}) // the watcher detects a broken connection
	b := &borrowedEnd{socketEnd: newSocketEnd(conn), command: command}
	b.watcher.Go(func() { // finish stops this goroutine and waits for it
		_, _ = control.Read(make([]byte, 1))
		_ = conn.Close()
	})
	return b, nil
}

// borrowedEnd is a socket that a command has lent. It is closed when that command exits.
type borrowedEnd struct {
	*socketEnd
	command *framedEnd
	watcher sync.WaitGroup
}

func (b *borrowedEnd) finish(ctx context.Context, failure error) {
	b.socketEnd.finish(ctx, failure)
	if !errors.As(failure, new(*api.Fault)) { // only remote failures are reported to the command
		_ = b.command.closeWrite()
	}
	b.command.finish(ctx, failure)
	b.watcher.Wait()
}
