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

// A command sends one byte, with its socket attached if it can. The agent answers with one of these.
const (
	// The agent copies from and to the socket itself, while the control connection lasts.
	// One frame on that tells how the connection has ended.
	socketTaken = 't'

	// There was no socket, as for standard input, on Windows, or through a forwarded control socket.
	sendFrames = 'f'
)

// Lend joins local to the connection that the agent has for control, and is otherwise like [Join].
func Lend(ctx context.Context, control *net.UnixConn, local End) error {
	agent := newFramedEnd(control)
	stop := context.AfterFunc(ctx, agent.interrupt)
	defer stop()
	own, _ := local.(*socketEnd)
	var err error
	if offer(control, own) == socketTaken && own != nil {
		_ = own.conn.Close() // not before, or macOS would discard the socket on its way
		err = agent.readHead()
		_ = control.Close()
	} else {
		err = Join(ctx, local, agent) // it also finds a broken control connection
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

// offer sends the first byte, and returns the agent's answer, or 0. own may be nil.
func offer(control *net.UnixConn, own *socketEnd) byte {
	if own == nil || socket.Lend(control, own.conn) != nil {
		_, _ = control.Write([]byte{0})
	}
	var answer [1]byte
	_, _ = io.ReadFull(control, answer[:])
	return answer[0]
}

// Borrow returns the End that a command lends over control. It owns control.
func Borrow(ctx context.Context, control *net.UnixConn) (End, error) {
	command := newFramedEnd(control)
	stop := context.AfterFunc(ctx, command.interrupt)
	defer stop()
	conn, err := socket.Borrow(control)
	if errors.Is(err, socket.ErrNoDescriptor) {
		_, _ = control.Write([]byte{sendFrames}) // a command that has gone shows at the first Read
		return command, nil
	}
	if err != nil {
		_ = control.Close()
		return nil, err
	}
	_, _ = control.Write([]byte{socketTaken}) // likewise
	b := &borrowedEnd{socketEnd: newSocketEnd(conn), command: command}
	b.watcher.Go(func() { // finish ends it, and waits
		_, _ = control.Read(make([]byte, 1))
		_ = conn.Close()
	})
	return b, nil
}

// borrowedEnd is the socket of a command. It is closed when that command ends.
type borrowedEnd struct {
	*socketEnd
	command *framedEnd
	watcher sync.WaitGroup
}

func (b *borrowedEnd) finish(ctx context.Context, failure error) {
	b.socketEnd.finish(ctx, failure)
	if !errors.As(failure, new(*api.Fault)) { // the local program knows what it has done itself
		_ = b.command.closeWrite()
	}
	b.command.finish(ctx, failure)
	b.watcher.Wait()
}
