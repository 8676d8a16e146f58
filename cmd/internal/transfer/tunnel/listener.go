package tunnel

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// maxConnections limits a Listener to the number of connections that a node accepts from one caller. Additional
// connections are reset.
const maxConnections = 4096

// Connect dials a port of another node, calls local to get the local End, and joins the two with [Join].
type Connect func(ctx context.Context, local func() End) error

// Listener accepts local connections and forwards them to a port of another node.
type Listener struct {
	sockets []net.Listener
	open    atomic.Int32
}

func Listen(a Address) (*Listener, error) {
	sockets, err := a.listen()
	if err == nil {
		return &Listener{sockets: sockets}, nil
	}
	advice := "choose another address"
	if sockerr.InUse(err) {
		advice += ", or stop the program that uses this one"
	}
	return nil, api.NewFault(api.CodeUsage, "", fmt.Sprintf("%v; %s", err, advice), err)
}

func (l *Listener) Addr() net.Addr { return l.sockets[0].Addr() }

// Close stops listening. Accepted connections stay open.
func (l *Listener) Close() {
	for _, socket := range l.sockets {
		_ = socket.Close()
	}
}

// Serve calls connect for each accepted connection. It returns when ctx is done, or after Close once all connections
// have ended. It passes connection failures to report, because the local program only sees a reset.
func (l *Listener) Serve(ctx context.Context, connect Connect, report func(error)) {
	defer context.AfterFunc(ctx, l.Close)()
	var all sync.WaitGroup
	defer all.Wait()
	serve := func(local End) {
		err := l.carry(ctx, local, connect)
		if ctx.Err() == nil && errors.As(err, new(*api.Fault)) {
			report(err)
		}
	}
	for _, socket := range l.sockets {
		all.Go(func() {
			for conn := accept(ctx, socket, report); conn != nil; conn = accept(ctx, socket, report) {
				local := Socket(conn)
				all.Go(func() { serve(local) })
			}
		})
	}
}

// accept returns nil once socket is closed. It retries after errors such as running out of file descriptors.
func accept(ctx context.Context, socket net.Listener, report func(error)) net.Conn {
	pause := await.Backoff{Min: 10 * time.Millisecond, Max: time.Second}
	for {
		conn, err := socket.Accept()
		if err == nil || errors.Is(err, net.ErrClosed) {
			return conn
		}
		if sockerr.NoFiles(err) {
			err = fmt.Errorf("%w; %s", err, sockerr.RaiseFiles)
		}
		report(err)
		if !pause.Sleep(ctx) {
			return nil
		}
	}
}

func (l *Listener) carry(ctx context.Context, local End, connect Connect) error {
	defer l.open.Add(-1)
	if l.open.Add(1) > maxConnections {
		err := api.NewFault(api.CodeBusy, "", fmt.Sprintf("%s has reached its limit of %d connections; close some, and check that the port does not loop back to this address", l.Addr(), maxConnections), nil)
		local.finish(ctx, err)
		return err
	}
	return connect.With(ctx, local)
}

// With calls connect for an existing End. It closes local even if the dial fails.
func (connect Connect) With(ctx context.Context, local End) error {
	isJoined := false
	err := connect(ctx, func() End {
		isJoined = true
		return local
	})
	if !isJoined {
		local.finish(ctx, err)
	}
	return err
}
