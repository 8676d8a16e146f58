// Package tcp opens the sockets under SP, bounds the peers of a listener, and notices vanished hosts.
package tcp

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/underlay"
)

// Keep-alive notices a vanished host on an idle connection only. With unacknowledged data Linux
// retransmits for 15 minutes. TCP_USER_TIMEOUT shortens that, but it also ends the connection of a
// live peer that keeps its window closed. So it is used only where a peer must read anyway. Where
// back-pressure is allowed, Watch examines TCP_INFO instead.

// KeepAlive gives a silent peer 15 s and three probes 5 s apart.
var KeepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 3}

// VanishTime is how long a host that should answer may be silent.
const VanishTime = 30 * time.Second

// ErrVanished is the end of a connection to a host that does not answer any more.
var ErrVanished = errors.New("the peer's host has vanished: it acknowledges nothing")

// Watch calls vanished when conn's peer has left data unacknowledged for limit. stop ends the watch.
func Watch(conn net.Conn, limit time.Duration, vanished func()) (stop func()) {
	var stopped atomic.Bool
	var timer *time.Timer
	timer = time.AfterFunc(time.Hour, func() {
		if unanswered(conn) >= limit {
			vanished()
		} else if !stopped.Load() {
			timer.Reset(limit / 3)
		}
	})
	timer.Reset(limit / 3)
	return func() { stopped.Store(true); timer.Stop() }
}

// Progress returns what is known about the bytes that were written to conn.
func Progress(conn net.Conn) (_ underlay.Progress, known bool) {
	if c, ok := conn.(underlay.ProgressConn); ok {
		return c.Progress()
	}
	return kernelProgress(conn)
}

// ConnectTimeout bounds every dial; the kernel's own limit is over two minutes.
const ConnectTimeout = 10 * time.Second

// Options configure sockets.
type Options struct {
	Network     underlay.Network // nil: the operating system's
	Family      string           // "4" or "6" for one IP version only
	KeepAlive   net.KeepAliveConfig
	UserTimeout time.Duration // TCP_USER_TIMEOUT of accepted connections; 0: none
}

// Listen opens hostport.
func (o Options) Listen(hostport string) (net.Listener, error) {
	if o.Network != nil {
		return o.Network.Listen(hostport)
	}
	// Without KeepAlive -1, package net turns keep-alive on when KeepAliveConfig disables it.
	lc := net.ListenConfig{KeepAlive: -1, KeepAliveConfig: o.KeepAlive, Control: socketOptions(o.UserTimeout)}
	lc.SetMultipathTCP(false) // else the socket's options are not inherited
	return lc.Listen(context.Background(), "tcp"+o.Family, hostport)
}

// Dial connects to hostport within ctx and ConnectTimeout.
func (o Options) Dial(ctx context.Context, hostport string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, ConnectTimeout)
	defer cancel()
	if o.Network != nil {
		return o.Network.DialContext(ctx, hostport)
	}
	nd := net.Dialer{KeepAlive: -1, KeepAliveConfig: o.KeepAlive, Control: socketOptions(0)}
	return nd.DialContext(ctx, "tcp"+o.Family, hostport)
}
