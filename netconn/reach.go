package netconn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// reach opens a raw connection to member, and also returns when the dial started. Time that the dial spends in the
// underlay's queue does not count toward Config.DialTimeout.
func (n *Network) reach(ctx context.Context, member cluster.Member, r route) (_ net.Conn, begun time.Time, _ error) {
	addr, err := netip.ParseAddrPort(member.Addr)
	if err != nil {
		return nil, begun, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	keep := context.AfterFunc(r.unneeded, func() { cancel(errUnneeded) })
	defer keep()

	var timeout *time.Timer
	var directErr, relayErr error
	begun = time.Now()
	options := underlay.DialOptions{
		Started: sync.OnceFunc(func() {
			keep()
			begun = time.Now()
			timeout = time.AfterFunc(n.cfg.DialTimeout, func() { cancel(n.noAnswer()) })
		}),
		DirectFailed:         func(err error) { directErr = err },
		IntermediariesFailed: func(err error) { relayErr = err },
	}
	socket, err := underlay.DialConnections(ctx, n.paths, member.Name, addr.Addr(), options)
	if timeout != nil {
		timeout.Stop()
	}
	switch {
	case err == nil:
		return socket, begun, nil
	case errors.Is(err, underlay.ErrDirect):
		return nil, begun, fmt.Errorf("%w: it is shutting down, or was not started by parley.Start", ErrUnsupported)
	case ctx.Err() != nil:
		err = interrupted(ctx, directErr, relayErr)
	}
	if member.Leaf {
		return nil, begun, cause(err)
	}
	return nil, begun, fmt.Errorf("at %s: %w", member.Addr, cause(err))
}

func interrupted(ctx context.Context, directErr, relayErr error) error {
	err := context.Cause(ctx)
	// Keep a timeout as it is, so that it does not look like the caller's cancellation.
	if !errors.Is(err, timeoutError{}) {
		err = await.Cause(ctx)
	}
	if directErr != nil && !errors.Is(directErr, ctx.Err()) && !errors.Is(directErr, context.Cause(ctx)) {
		err = fmt.Errorf("%w; through other nodes: %w", cause(directErr), err)
	}
	switch {
	case errors.Is(relayErr, underlay.ErrRelayFull):
		err = fmt.Errorf("%w; %w", err, relayErr)
	case relayErr != nil:
		err = fmt.Errorf("%w; %v", err, relayErr) // not wrapped, because a relay's report is unverified
	}
	return err
}
