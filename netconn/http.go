package netconn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// groupMark replaces '@' in the host of a URL, where '@' would end the user name. No node name begins with it.
const groupMark = "~"

const (
	maxIdlePerNode = 256              // idle HTTP connections to one target; further ones are closed
	idleTime       = 90 * time.Second // an idle HTTP connection is closed after this time
)

// Caller returns the address of the node that sent r, or nil if r did not arrive through a listener of this
// package.
func Caller(r *http.Request) *Addr {
	switch local := r.Context().Value(http.LocalAddrContextKey).(type) {
	case *localAddr:
		return local.remote
	case *portAddr:
		return local.remote
	}
	return nil
}

// HTTPTransport returns an HTTP transport that sends requests to listeners with the given name. The host of a
// URL is a node, as in http://node2/orders, or a group with '~' instead of '@', as in http://~api/orders.
//
// Each request to a group goes to a random member, over a connection that is reused for later requests. A
// member that does not accept the connection is skipped, as in [Network.Dial]. A request that may have reached
// the server is retried only in the cases where http.Transport would retry it.
//
// Calls with the same name return the same transport. The transport keeps up to 256 idle connections per node
// for 90 s, and closes them earlier if a relay or home has no capacity for another connection from this node.
func (n *Network) HTTPTransport(listener string) http.RoundTripper { return n.transportOf(listener) }

func (n *Network) transportOf(listener string) *transport {
	n.mu.Lock()
	defer n.mu.Unlock()
	t := n.transports[listener]
	if t == nil {
		t = &transport{network: n, listener: listener}
		t.pool = &http.Transport{DialContext: t.dial, MaxIdleConnsPerHost: maxIdlePerNode, IdleConnTimeout: idleTime}
		t.http2 = newHTTP2Transport(t)
		n.transports[listener] = t
	}
	return t
}

// A transport chooses the node for each request. Its pool keys connections by a synthetic host name that encodes the
// route.
type transport struct {
	network  *Network
	listener string
	pool     *http.Transport
	http2    *http2Transport
}

type routeKey struct{}

// host returns a host name that is unique to the route and valid for package http.
func (r route) host() string { return fmt.Sprintf("%x.%x", r.target, r.member) }

// otherMember is the error for a dial that was accepted by a different member than the chosen one.
type otherMember struct{ name string }

func (e *otherMember) Error() string { return "only " + e.name + " accepted a connection" }

func (t *transport) RoundTrip(req *http.Request) (*http.Response, error) { return t.send(req, t.pool) }

func (t *transport) send(req *http.Request, pool *http.Transport) (*http.Response, error) {
	body := holdBody(req)
	defer body.release()
	r, err := t.routeOf(req)
	if err != nil {
		body.discard()
		return nil, err
	}
	// Package http does not cancel a dial with its request, so dials to an unresponsive node would pile up.
	ended, end := context.WithCancel(context.Background())
	defer end()
	r.unneeded = ended
	for {
		routed := req.WithContext(context.WithValue(req.Context(), routeKey{}, r))
		routed.URL = new(*req.URL)
		routed.URL.Host = r.host()
		if routed.Host == "" {
			routed.Host = req.URL.Host
		}
		routed.Body = body.forAttempt()
		resp, err := pool.RoundTrip(routed)
		if err == nil {
			resp.Request = req
			return resp, nil
		}
		if errors.Is(err, errAskAgain) && body.rewind() {
			continue
		}
		other, ok := errors.AsType[*otherMember](err)
		if !ok {
			return nil, err
		}
		if !body.rewind() {
			return nil, t.network.dialFailed(r.target, t.listener, fmt.Errorf("%s was skipped, and the request cannot be sent again", r.member))
		}
		r.member, r.memberOnly = other.name, true
	}
}

func (t *transport) routeOf(req *http.Request) (r route, err error) {
	if r.target, err = targetOf(req.URL); err != nil {
		return r, fmt.Errorf("netconn: %w", err)
	}
	if !protocol.IsGroup(r.target) {
		return r, nil
	}
	members, err := t.network.candidates(req.Context(), r.target, t.listener, 1)
	if err != nil {
		return r, t.network.dialFailed(r.target, t.listener, err)
	}
	r.member = members[0]
	return r, nil
}

func targetOf(u *url.URL) (string, error) {
	switch {
	case u.Scheme != "http":
		return "", fmt.Errorf("the scheme is %q; use http:// (node identities provide the encryption)", u.Scheme)
	case u.Port() != "":
		return "", fmt.Errorf("%s includes a port; omit it, and select the listener with HTTPTransport", u.Host)
	case u.User != nil && u.User.String() == "":
		return "", fmt.Errorf("a URL's host cannot start with '@'; use http://%s%s for that group", groupMark, u.Host)
	}
	target := targetOfHost(u.Host)
	return target, valid.Target(target)
}

func targetOfHost(host string) string {
	if group, ok := strings.CutPrefix(host, groupMark); ok {
		return "@" + group
	}
	return host
}

// dial makes a connection for the route in ctx. If a different member than the chosen one accepts, dial discards the
// connection. The pool would store it under the chosen member's route, and keep using it after that member recovers.
func (t *transport) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	r := ctx.Value(routeKey{}).(route)
	c, err := t.network.dial(ctx, r, t.listener)
	if err != nil {
		return nil, err
	}
	if r.member != "" && c.remote.Node != r.member {
		_ = c.Close()
		return nil, &otherMember{c.remote.Node}
	}
	return c, nil
}

func (t *transport) CloseIdleConnections() {
	t.pool.CloseIdleConnections()
	t.http2.pool.CloseIdleConnections()
}

// closeIdle frees capacity on the relay or home named by via. It closes all idle connections of each transport that
// uses that node, because package http cannot close them selectively.
func (n *Network) closeIdle(via string) {
	crowding := make(map[*transport]struct{})
	n.mu.Lock()
	for c := range n.conns {
		if t := n.transports[c.remote.Listener]; t != nil && c.via == via {
			crowding[t] = struct{}{}
		}
	}
	n.mu.Unlock()
	for t := range crowding {
		t.CloseIdleConnections()
	}
}
