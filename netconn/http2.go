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
//
// When a connection breaks, all of its requests fail. Over HTTP/2, net/http does not retry them, not even a GET.
func (n *Network) HTTP2Transport(listener string) http.RoundTripper {
	return n.transportOf(listener).http2
}

type http2Transport struct {
	base *transport
	pool *http.Transport

	mu      sync.Mutex
	dialing map[string]*sharedDial // keyed by route.host
}

// A sharedDial is a dial in progress whose connection will serve all requests for a route.
type sharedDial struct {
	done chan struct{}
	err  error
}

// errAskAgain tells a request that waited for a sharedDial to ask the pool for a connection again.
var errAskAgain = errors.New("another request has dialed")

func newHTTP2Transport(base *transport) *http2Transport {
	t := &http2Transport{base: base, dialing: make(map[string]*sharedDial)}
	t.pool = &http.Transport{DialContext: t.dial, IdleConnTimeout: idleTime, Protocols: new(http.Protocols)}
	t.pool.Protocols.SetUnencryptedHTTP2(true)
	return t
}

func (t *http2Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Header.Get("Upgrade") != "" {
		return t.base.RoundTrip(req)
	}
	return t.base.send(req, t.pool)
}

func (t *http2Transport) CloseIdleConnections() { t.base.CloseIdleConnections() }

// dial deduplicates concurrent dials for a route. Package http would dial for each request of a burst and keep only one
// connection. MaxConnsPerHost is no substitute, because requests would then wait for an unresponsive node one after
// another.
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
	if err == nil || errors.Is(err, errUnneeded) || ctx.Err() != nil { // the node is not at fault, so let the other requests retry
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
