package sp

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/sp/internal/queue"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// This file contains the deprecated API, starting with tunnels, which only the relays of older releases use.

// Tunnel is a connection that carries a raw byte stream instead of SP messages after the handshake. Like any
// other connection, it counts toward the listener's limits and is closed if its peer is revoked.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Dial and parley.Node.Listen.
type Tunnel struct {
	net.Conn
	Peer, Node string // the peer's authenticated name and its node; see Inbound

	closing  await.Once
	endGuard func()
	stripped atomic.Bool // see Strip
	release  func()      // releases the listener's connection slot, or stops the dialer's tcp.Watch
}

// DialTunnel opens a [Tunnel] to a listener that has Overlay.OnTunnel set. Its timeouts and errors are the
// same as those of [DialRequestConn].
//
// Deprecated:
// Internal to Parley. Use parley.Node.Dial and parley.Node.Listen.
func DialTunnel(ctx context.Context, url string, cfg Config) (*Tunnel, error) {
	cfg, err := cfg.normalized()
	if err != nil {
		return nil, err
	}
	addr, err := parseURL(url, false, cfg.TLS)
	if err != nil {
		return nil, fmt.Errorf("sp: dial: %w", err)
	}
	set := newSettings(cfg, wire.Tunnel, 0, new(counters), ratelog.New(cfg.Logger))
	conn, roundTrip, err := set.dialConn(ctx, addr)
	if err != nil {
		return nil, callError("dial", url, err)
	}
	secured, peer, err := set.dialedHandshake(ctx, conn, addr.rest, roundTrip)
	if err != nil {
		return nil, callError("dial", url, err)
	}
	unwatch := tcp.Watch(conn, set.vanishTime, func() { _ = conn.Close() })
	return newTunnel(secured, peer, set, unwatch), nil
}

func newTunnel(conn net.Conn, peer peerInfo, set *settings, release func()) *Tunnel {
	var guard sync.WaitGroup
	ended := make(chan struct{})
	if set.Identity != nil {
		guard.Go(func() {
			if set.awaitUntrusted(peer.tls, ended) != nil {
				_ = conn.Close()
			}
		})
	}
	endGuard := sync.OnceFunc(func() {
		close(ended)
		guard.Wait()
	})
	return &Tunnel{Conn: conn, Peer: peer.name, Node: peer.node, endGuard: endGuard, release: release}
}

// Strip returns the connection underneath TLS, for data that has its own end-to-end TLS. Both ends must call
// it when no data is in flight. After that, the peer's certificate is no longer checked. Closing the result
// closes t.
func (t *Tunnel) Strip() net.Conn {
	t.endGuard()
	t.stripped.Store(true)
	return strippedTunnel{stream.Underlying(t.Conn), t}
}

type strippedTunnel struct {
	net.Conn
	tunnel *Tunnel
}

func (s strippedTunnel) Progress() (_ Progress, known bool) { return s.tunnel.Progress() }
func (s strippedTunnel) CloseWrite() error                  { return underlay.CloseWrite(s.Conn) }
func (s strippedTunnel) Close() error                       { return s.tunnel.Close() }

// Progress reports how much of the written data has been transferred. known is false if that information is
// unavailable.
func (t *Tunnel) Progress() (_ Progress, known bool) { return tcp.Progress(stream.Underlying(t.Conn)) }

// CloseWrite shuts down the sending side of the connection.
func (t *Tunnel) CloseWrite() error {
	if half, ok := t.Conn.(underlay.HalfCloser); ok {
		return half.CloseWrite()
	}
	return nil
}

// Close closes the connection. It always returns nil and may be called more than once.
func (t *Tunnel) Close() error {
	t.closing.Do(func() {
		if t.stripped.Load() {
			_ = stream.Underlying(t.Conn).Close() // close this first, or TLS would write its close_notify into the raw stream
		}
		_ = t.Conn.Close()
		t.endGuard()
		t.release()
	})
	return nil
}

// Renew returns the time at which the caller should replace the connection; see [RequestConn.Renew].
//
// Deprecated:
// Internal to Parley. Use a [Pusher], which replaces its connections automatically.
func (p *PushConn) Renew() time.Time { return p.c.pipe.peer.renew }

// Renew returns the time at which the caller should replace the connection, because the connection is closed
// when either side's certificate expires. It returns the zero time if Config.Identity is not set.
//
// Deprecated:
// Internal to Parley. Use a [Requester], which replaces its connections automatically.
func (r *RequestConn) Renew() time.Time { return r.c.pipe.peer.renew }

// WatchHost detects, within about 30 seconds, that the remote host of a raw connection has become unreachable.
// If the connection is idle, TCP keep-alive makes it fail. If it has unacknowledged data, WatchHost calls
// vanished. Call stop to stop watching.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Dial and parley.Node.Listen.
func WatchHost(conn net.Conn, vanished func()) (stop func()) {
	return tcp.WatchHost(conn, vanished)
}

// Advertised returns the endpoint to advertise in dir for a listener's bound address. The result is ":PORT" if
// the address uses the cluster's default scheme, which is tls+tcp in a secured cluster and tcp otherwise. For
// any other scheme, the result is a full URL.
//
// Deprecated:
// Internal to Parley. Use [Socket.Offer].
func Advertised(dir Directory, bound string) string {
	scheme, hostport, _ := strings.Cut(bound, "://")
	host, port, err := net.SplitHostPort(hostport)
	if err != nil {
		return bound
	}
	if secured := dir != nil && access.IsSecured(dir); secured == (scheme == schemeTLSTCP) {
		return ":" + port
	}
	if node := resolveDeps(dir).address; node != nil { // use the host at which other nodes reach this one
		if own, _, err := net.SplitHostPort(node.Addr()); err == nil {
			host = own
		}
	}
	return scheme + "://" + net.JoinHostPort(host, port)
}

// Progress reports how much of a connection's outgoing data has been transferred.
//
// Its Acknowledged field counts the bytes that the peer's kernel has acknowledged or, if that information is
// unavailable, the bytes that the local kernel has accepted. Its Pending field counts the bytes that are
// queued but not yet acknowledged.
//
// Deprecated:
// Internal to Parley. Use the Stats method of a socket or connection.
type Progress = underlay.Progress

// Progress reports how much of the request data has been transferred to the peer.
//
// Deprecated:
// Internal to Parley. Use [RequestConn.Stats].
func (r *RequestConn) Progress() Progress { return r.c.pipe.progress() }

// Progress reports how much of the message data has been transferred to the peer.
//
// Deprecated:
// Internal to Parley. Use [PushConn.Stats].
func (p *PushConn) Progress() Progress { return p.c.pipe.progress() }

// ProgressOf reports how much of the data written to a TCP connection has been transferred. It returns the
// zero value if that information is unavailable.
//
// Deprecated:
// Internal to Parley. Use the Stats method of a socket or connection.
func ProgressOf(conn net.Conn) Progress {
	progress, _ := tcp.Progress(conn)
	return progress
}

// Offer queues head followed by body as one message, provided that the message is small and can be queued
// without blocking. Otherwise, it queues nothing and returns false. The caller should then use Send, which
// either blocks or returns the error.
//
// Deprecated:
// Internal to Parley. Use [PushConn.Send].
func (p *PushConn) Offer(head [2]byte, body []byte) bool {
	return len(head)+len(body) <= p.c.cfg.MaxMessage && p.c.pipe.out.OfferSmall(head, body, true)
}

// Offered returns the number of messages that [PushConn.Offer] has queued, and the total size of their bodies.
//
// Deprecated:
// Internal to Parley. Use [PushConn.Stats].
func (p *PushConn) Offered() (messages, bytes uint64) { return p.c.pipe.out.Offered() }

// Shut makes the connection reject new messages. Messages that are already queued are still written.
//
// Deprecated:
// Internal to Parley. Use [PushConn.Shutdown].
func (p *PushConn) Shut() { p.c.pipe.out.StopAccepting() }

// Session returns a variable in which a handler can keep per-connection state. It returns nil if the message
// did not arrive on a connection.
//
// Deprecated:
// Internal to Parley. Use the fields of [Inbound], and keep other state in the handler.
func (in *Inbound) Session() *atomic.Value {
	if in.run == nil {
		return nil
	}
	return &in.run.link.session
}

// Next lets a Puller's handler process several messages in one call. If the next message has already arrived,
// is small and begins with head, Next stores it in Body and returns true, and the handler must then handle it.
// Otherwise, Next returns false and leaves Body unchanged.
//
// Deprecated:
// Internal to Parley. Return from the handler, which is then called with the next message.
func (in *Inbound) Next(head [2]byte) bool {
	if in.Done == nil || in.run == nil || in.run.own || in.run.link.s.isClosing() || in.run.link.s.backlog.isAwaited.Load() {
		return false
	}
	return in.run.link.in.NextIf(head, &in.Body)
}

// Attach arranges for tail to be sent after the reply that a Replier's handler is about to return, which
// avoids copying tail. If Attach returns false, the handler must append tail to the reply itself.
//
// Deprecated:
// Internal to Parley. Return the whole reply from the handler.
func (in *Inbound) Attach(tail []byte) bool {
	if in.IsInline() {
		in.run.tail = tail
	}
	return in.IsInline()
}

// IsInline reports whether a Replier's handler is running on the goroutine that read the request. Inline
// handlers for the same connection never run concurrently, even if one of them is slow.
//
// Deprecated:
// Internal to Parley. A handler may simply block; another goroutine then reads the connection.
func (in *Inbound) IsInline() bool { return in.run != nil && in.run.turn != 0 }

// ReadAt returns the time at which the request was read, without the cost of reading the clock. It is valid
// only in an inline handler (see [Inbound.IsInline]) or in Overlay.Intake.
//
// Deprecated:
// Internal to Parley. Use time.Now.
func (in *Inbound) ReadAt() time.Time { return in.run.readAt }

// Detach announces that a Replier's handler is about to block, so that another goroutine takes over reading
// the connection immediately. Only the handler's goroutine may call it.
//
// Deprecated:
// Internal to Parley. A handler may simply block; another goroutine then reads the connection.
func (in *Inbound) Detach() {
	if in.IsInline() {
		in.run.link.takeOver(in.run.turn)
	}
}

// WithOverlay returns a copy of cfg that includes the settings in o.
//
// Deprecated:
// Internal to Parley. Use the fields of [Config].
func (cfg Config) WithOverlay(o Overlay) Config {
	cfg.overlay = o
	return cfg
}

// WithRouter returns a copy of cfg that uses router. A listener then also accepts connections through the
// router, and a dialer uses the router to reach the given service on cfg.Node. If router is nil, connections
// use only the address.
//
// Deprecated:
// Internal to Parley. Use [Socket.Offer] and [Socket.Follow], which find a route automatically.
func (cfg Config) WithRouter(router underlay.Router, service string) Config {
	cfg.router, cfg.service = router, service
	return cfg
}

// Admitted reports whether the listener has completed the handshake and accepted the connection. It always
// returns true unless Overlay.Early is set.
//
// Deprecated:
// Internal to Parley. Use [DialRequestConn], which returns once the listener has accepted the connection.
func (r *RequestConn) Admitted() bool { return r.c.pipe.peer.headerDue.IsZero() || r.admitted.Load() }

// StopListening closes the TCP and TLS listeners. Existing connections stay open, so a server can wait for its
// last clients.
//
// Deprecated:
// Internal to Parley. Use [Socket.Shutdown] or [Socket.Unlisten].
func (s *Socket) StopListening() {
	for _, l := range s.listening() {
		if !l.foreign {
			l.stopAccepting()
		}
	}
}

// LetGo calls [Socket.StopListening] and waits for the accepted connections to close. It waits for at most two
// seconds or half of the time remaining in ctx, and returns early if the socket is closed.
//
// Deprecated:
// Internal to Parley. Use [Socket.Shutdown] or [Socket.Unlisten].
func (s *Socket) LetGo(ctx context.Context) {
	ctx, cancel := await.Share(ctx, 0.5)
	defer cancel()
	ctx, cancel = context.WithTimeout(ctx, withdrawalTimeout)
	defer cancel()
	for s.StopListening(); slices.ContainsFunc(s.listening(), (*listener).isUsed) && ctx.Err() == nil && !s.isClosing(); {
		queue.Wait(ctx, s.closing, withdrawalTimeout/200)
	}
}
