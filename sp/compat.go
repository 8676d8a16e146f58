package sp

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// This file implements tunnels, which only the relays of older releases use. They remain part of the exported API.

// Tunnel is a connection that carries a raw byte stream instead of SP messages after the handshake. Like any
// other connection, it counts toward the listener's limits and is closed if its peer is revoked.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Dial and parley.Node.Listen.
type Tunnel struct {
	net.Conn
	Peer, Node string // the peer's authenticated name and its node; see Inbound

	closing  await.Once
	endGuard func()      // stops the goroutine that watches the peer's certificate, and waits for it
	stripped atomic.Bool // see Strip
	release  func()      // releases the listener's slot, or stops the dialer's host watch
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
