package netconn

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
)

// HTTP2Transport is like [Network.HTTPTransport] but uses HTTP/2, so concurrent requests to a node share one
// connection. Requests to a group are still load-balanced individually.
//
// The HTTP version is not negotiated, so the server must enable UnencryptedHTTP2 in its Protocols. In a
// secured cluster, the underlying connection is still encrypted. A request with an Upgrade header, such as a
// WebSocket handshake, uses HTTP/1.
func (n *Network) HTTP2Transport(listener string) http.RoundTripper {
	return n.transportOf(listener).http2
}

// http2Transport shares all but its pool with the transport for HTTP/1.
type http2Transport struct {
	base *transport
	pool *http.Transport

	mu      sync.Mutex
	dialing map[string]*sharedDial // by the host of a route
}

// sharedDial is a dial whose connection will serve all requests of a route.
type sharedDial struct {
	done chan struct{}
	err  error
}

// errAskAgain ends a dial that has waited for another one. Its request must ask the pool again.
var errAskAgain = errors.New("another request has dialed")

func newHTTP2Transport(base *transport) *http2Transport {
	t := &http2Transport{base: base, dialing: make(map[string]*sharedDial)}
	t.pool = &http.Transport{DialContext: t.dial, IdleConnTimeout: idleTime, Protocols: new(http.Protocols)}
	t.pool.Protocols.SetUnencryptedHTTP2(true)
	return t
}

// RoundTrip implements http.RoundTripper.
func (t *http2Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Header.Get("Upgrade") != "" {
		return t.base.RoundTrip(req)
	}
	return t.base.send(req, t.pool)
}

// CloseIdleConnections serves http.Client.CloseIdleConnections.
func (t *http2Transport) CloseIdleConnections() { t.base.CloseIdleConnections() }

// dial lets one request of a route dial for all. Package http would dial for each request of a burst and keep one
// connection. With MaxConnsPerHost, the requests would wait for a silent node one after the other.
func (t *http2Transport) dial(ctx context.Context, kind, host string) (net.Conn, error) {
	t.mu.Lock()
	d, inProgress := t.dialing[host]
	if !inProgress {
		d = &sharedDial{done: make(chan struct{})}
		t.dialing[host] = d
	}
	t.mu.Unlock()
	if inProgress {
		return nil, d.await(ctx.Value(routeKey{}).(route).unneeded)
	}

	conn, err := t.base.dial(ctx, kind, host)
	d.err = err
	if err == nil || errors.Is(err, errUnneeded) || ctx.Err() != nil { // these say nothing against the node
		d.err = errAskAgain
	}
	t.mu.Lock()
	delete(t.dialing, host)
	t.mu.Unlock()
	close(d.done)
	return conn, err
}

func (d *sharedDial) await(unneeded context.Context) error {
	select {
	case <-d.done:
		return d.err
	case <-unneeded.Done():
		return errUnneeded
	}
}
