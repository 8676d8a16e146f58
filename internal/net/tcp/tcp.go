// Package tcp opens the TCP sockets that SP uses, limits a listener's connections, and detects hosts that have
// disappeared.
package tcp

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/net/localuser"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Three mechanisms detect a vanished host. Keep-alive works only on an idle connection; with unacknowledged data, Linux
// retransmits for 15 minutes. TCP_USER_TIMEOUT shortens that, but also disconnects a live peer that stops reading, so
// it is used only where the peer must always read. Where back-pressure is allowed, Watch examines TCP_INFO instead.

var KeepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 3}

// VanishTime is how long a host may leave packets unacknowledged before it is considered gone.
const VanishTime = 30 * time.Second

var ErrVanished = errors.New("the peer's host stopped acknowledging packets")

// WatchHost detects a vanished host on a plain connection: with keep-alive while the connection is idle, and with
// [Watch] otherwise.
func WatchHost(conn net.Conn, vanished func()) (stop func()) {
	SetKeepAlive(conn, KeepAlive)
	return Watch(conn, VanishTime, vanished)
}

// Watch calls vanished when conn's peer has left data unacknowledged for limit, unless stop is called first.
func Watch(conn net.Conn, limit time.Duration, vanished func()) (stop func()) {
	return poll(limit/3, func() bool { return unanswered(conn) >= limit }, vanished)
}

func poll(interval time.Duration, holds func() bool, then func()) (stop func()) {
	var stopped atomic.Bool
	var timer *time.Timer
	timer = time.AfterFunc(time.Hour, func() {
		if holds() {
			then()
		} else if !stopped.Load() {
			timer.Reset(interval)
		}
	})
	timer.Reset(interval)
	return func() { stopped.Store(true); timer.Stop() }
}

// Undelivered returns the number of written bytes that are still waiting to reach the peer's host. It returns 0 if that
// is unknown or the connection is dead.
func Undelivered(conn net.Conn) int {
	if IsClosed(conn) { // the kernel still counts the bytes of a dead connection
		return 0
	}
	progress, _ := Progress(conn)
	return progress.Pending
}

func SetKeepAlive(conn net.Conn, config net.KeepAliveConfig) {
	if socket := socketOf(conn); socket != nil {
		_ = socket.SetKeepAliveConfig(config) // an option that fails keeps its previous value
	}
}

func Progress(conn net.Conn) (_ underlay.Progress, known bool) {
	switch c := conn.(type) {
	case *underlay.Spliced:
		p, known := Progress(c.Conn)
		p.RoundTrip += c.OnwardRoundTrip
		p.MinRoundTrip += c.OnwardRoundTrip
		p.Spliced = true
		return p, known
	case underlay.ProgressConn:
		return c.Progress()
	}
	return kernelProgress(conn)
}

// Retransmissions returns the number of consecutive unanswered retransmissions or window probes, or 0 if that is
// unknown.
func Retransmissions(conn net.Conn) int {
	switch c := conn.(type) {
	case *underlay.Spliced:
		return Retransmissions(c.Conn)
	case underlay.RetransmittingConn:
		return c.Retransmissions()
	}
	return kernelRetransmissions(conn)
}

func socketOf(conn net.Conn) *net.TCPConn {
	if s, ok := conn.(*underlay.Spliced); ok {
		conn = s.Conn
	}
	socket, _ := conn.(*net.TCPConn)
	return socket
}

// ConnectTimeout bounds every dial; the kernel's own limit is over two minutes.
const ConnectTimeout = 10 * time.Second

// controlFunc sets the options of a new socket.
type controlFunc = func(network, address string, c syscall.RawConn) error

type Options struct {
	Network     underlay.Network // nil means the operating system's network
	Binding     underlay.Binding
	Judge       localuser.Judge // required for the listener of a private Binding
	Family      string          // "4" or "6" for one IP version only
	KeepAlive   net.KeepAliveConfig
	UserTimeout time.Duration // TCP_USER_TIMEOUT for accepted connections; 0 means none

	// Router, if not nil, makes listeners reachable through the gossip port, and routes dials to Service on Node.
	Router        underlay.Router
	Node, Service string
}

func (o Options) Listen(hostport string) (net.Listener, error) {
	ln, err := o.listenDirectly(hostport)
	if err != nil || o.Router == nil {
		return ln, err
	}
	return sharedListener{o.Router.Share(ln), o}, nil
}

func (o Options) listenDirectly(hostport string) (net.Listener, error) {
	if o.Network != nil {
		return o.Network.Listen(hostport)
	}
	// KeepAlive must be -1, or package net enables keep-alive even if KeepAliveConfig disables it.
	lc := net.ListenConfig{KeepAlive: -1, KeepAliveConfig: o.KeepAlive, Control: socketOptions(o.UserTimeout)}
	lc.SetMultipathTCP(false) // otherwise accepted sockets do not inherit the options
	ln, err := lc.Listen(context.Background(), "tcp"+o.Family, hostport)
	if err != nil || !o.Binding.Private {
		return ln, err
	}
	return localuser.Guard(ln, o.Binding.UID, o.Judge), nil
}

// sharedListener sets the socket options on each accepted connection, because it may have arrived through another
// port.
type sharedListener struct {
	net.Listener
	options Options
}

func (l sharedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil {
		l.options.apply(conn, l.options.UserTimeout)
	}
	return conn, err
}

func (o Options) Dial(ctx context.Context, hostport string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, ConnectTimeout)
	defer cancel()
	if o.Router != nil {
		conn, err := o.Router.Dial(ctx, o.Node, o.Service, hostport)
		if err == nil {
			o.apply(conn, 0)
		}
		if !errors.Is(err, underlay.ErrDirect) {
			return conn, err
		}
	}
	if o.Network != nil {
		return o.Network.DialContext(ctx, hostport)
	}
	nd := net.Dialer{KeepAlive: -1, KeepAliveConfig: o.KeepAlive, Control: socketOptions(0)}
	return Dial(ctx, nd, o.Binding, "tcp"+o.Family, hostport)
}

// apply sets the socket options on a connection that a Router has made. An option that fails keeps its previous
// value.
func (o Options) apply(conn net.Conn, userTimeout time.Duration) {
	socket := socketOf(conn)
	if socket == nil {
		return
	}
	_ = socket.SetKeepAliveConfig(o.KeepAlive)
	raw, err := socket.SyscallConn()
	if control := socketOptions(userTimeout); err == nil && control != nil {
		_ = control("", "", raw)
	}
}
