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

// maxConnections limits the connections of one Listener to what a node takes from one caller. Further ones are reset.
const maxConnections = 4096

// Connect connects to a port of another node, and then calls local. It joins the two as [Join] does.
type Connect func(ctx context.Context, local func() End) error

// Listener is a local address whose connections go to a port of another node.
type Listener struct {
	sockets []net.Listener
	open    atomic.Int32
}

// Listen binds a. Its error is a fault.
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

// Addr returns the address that was bound.
func (l *Listener) Addr() net.Addr { return l.sockets[0].Addr() }

// Close frees the address, and leaves the accepted connections open.
func (l *Listener) Close() {
	for _, socket := range l.sockets {
		_ = socket.Close()
	}
}

// Serve connects each program that comes. It returns after Close when all connections have ended, or when ctx ends.
// A program only sees a reset, so report is told why a connection has failed.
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

// accept returns the next connection, or nil once socket is closed. It outlasts a lack of file descriptors.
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

// With connects an End that exists already, and closes it in any case.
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
