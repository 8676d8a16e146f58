package netconn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/fairlimit"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// maxHandshakes limits the concurrent handshakes of incoming connections. Further connections are closed.
const maxHandshakes = 1024

func (n *Network) acceptLoop() {
	for {
		socket, err := n.port.Accept()
		if err != nil {
			return
		}
		if !n.startHandshake(socket) {
			_ = socket.Close()
		}
	}
}

func (n *Network) startHandshake(socket net.Conn) bool {
	owner := fairlimit.Owner(socket.RemoteAddr())
	n.mu.Lock()
	fits := n.handshakes.Fits(owner, 1)
	if fits {
		n.handshakes.Take(owner, 1)
	} else {
		n.stats.Refused.Busy++
	}
	n.mu.Unlock()
	if !fits {
		n.log.Warn("rejected a connection: too many handshakes in progress", "addr", socket.RemoteAddr().String(), "limit", maxHandshakes)
		return false
	}
	return n.tasks.Start(func() {
		n.serveHandshake(socket)
		n.mu.Lock()
		defer n.mu.Unlock()
		n.handshakes.Release(owner, 1)
	})
}

func (n *Network) serveHandshake(socket net.Conn) {
	ctx, cancel := context.WithTimeoutCause(n.ctx, n.cfg.DialTimeout, fmt.Errorf("no request within %v", n.cfg.DialTimeout))
	defer cancel()
	c := n.newConn(socket, false)
	stop := context.AfterFunc(ctx, func() { _ = socket.Close() })
	defer stop()

	request, err := c.readRequest()
	if err == nil {
		err = c.beginHolding(ctx)
	}
	if err != nil {
		n.noteFailedHandshake(ctx, socket, err)
		c.closeSocket()
		return
	}
	l, answer := n.admit(c, request)
	answer.Token = n.tokenFor(c.remote.Node)
	if l == nil || l.answerer == byNetwork {
		err = writeFrame(c.stream, answer.Append(nil))
	}
	if l == nil {
		c.closeSocket()
		return
	}
	l.settle(c, stop() && err == nil)
}

// noteFailedHandshake ignores a dialer that hung up, which is normal when another route won the race.
func (n *Network) noteFailedHandshake(ctx context.Context, socket net.Conn, err error) {
	switch {
	case n.ctx.Err() != nil:
		return
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case hungUp(err):
		return
	}
	n.count(&n.stats.Refused.Handshake)
	n.log.Warn("rejected a connection: handshake failed", "addr", socket.RemoteAddr().String(), "err", err)
}

func hungUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, errTruncated) || sockerr.Reset(err) || sockerr.MentionsBrokenConn(err.Error())
}

// admit decides whether to accept a request. If it returns a listener, a slot in that listener's backlog is reserved
// for c.
func (n *Network) admit(c *Conn, request wirefmt.DialRequest) (*listener, wirefmt.DialAnswer) {
	if request.Listener == "" {
		return nil, wirefmt.DialAnswer{Status: wirefmt.DialNoListener}
	}
	if r := n.restrictionOf(request.Listener); r != nil && !r.allows(c.remote.Node) {
		n.count(&n.stats.Refused.Forbidden)
		n.log.Warn("rejected a connection to an internal listener", "peer", c.remote.Node, "listener", request.Listener)
		return nil, wirefmt.DialAnswer{Status: wirefmt.DialNoListener} // not DialForbidden, because no policy rule would allow it
	}
	peer := c.certified()
	if !n.mayDial(peer, request.Listener) {
		n.count(&n.stats.Refused.Forbidden)
		friend.Of(n.mail).NoteForbidden(peer.Name, "dial", request.Listener)
		n.log.Warn("connection rejected by the policy", "peer", peer.Name, "listener", request.Listener)
		return nil, wirefmt.DialAnswer{Status: wirefmt.DialForbidden}
	}
	if request.Group != "" && !n.node.InGroup(request.Group) {
		n.count(&n.stats.Refused.NotInGroup)
		return nil, wirefmt.DialAnswer{Status: wirefmt.DialNotInGroup}
	}
	l, answer := n.reserveSlot(c)
	switch answer.Status {
	case wirefmt.DialNoListener:
		answer.Text = strings.Join(n.listenersFor(peer), ", ")
	case wirefmt.DialBusy:
		n.log.Warn("rejected a connection", "peer", c.remote.Node, "listener", request.Listener, "reason", answer.Text)
	}
	return l, answer
}

func (n *Network) reserveSlot(c *Conn) (*listener, wirefmt.DialAnswer) {
	n.mu.Lock()
	defer n.mu.Unlock()
	busy := func(format string, args ...any) (*listener, wirefmt.DialAnswer) {
		n.stats.Refused.Busy++
		return nil, wirefmt.DialAnswer{Status: wirefmt.DialBusy, Text: fmt.Sprintf(format, args...)}
	}
	l := n.listeners[c.remote.Listener]
	switch {
	case n.refusing:
		n.stats.Refused.Closing++
		return nil, wirefmt.DialAnswer{Status: wirefmt.DialClosing}
	case l == nil:
		n.stats.Refused.NoListener++
		return nil, wirefmt.DialAnswer{Status: wirefmt.DialNoListener}
	case len(l.backlog)+l.reserved >= n.cfg.Backlog:
		return busy("its Backlog of %d connections waiting for Accept is full", n.cfg.Backlog)
	case n.incoming.all >= n.cfg.MaxAccepted:
		return busy("it has reached its MaxAccepted of %d connections", n.incoming.all)
	case n.incoming.byNode[c.remote.Node] >= n.cfg.maxPerPeer():
		return busy("it has %d connections from %s, the per-peer limit (a quarter of MaxAccepted)", n.cfg.maxPerPeer(), c.remote.Node)
	}
	l.reserved++
	n.addLocked(c)
	return l, wirefmt.DialAnswer{Status: wirefmt.DialAccepted}
}

// mayDial reports whether the policy lets peer dial a listener. peer is nil in an unsecured cluster.
func (n *Network) mayDial(peer *identity.Peer, listener string) bool {
	return peer == nil || peer.Name == n.node.Name() || n.restrictionOf(listener) != nil || n.identity.Allows(peer, "dial", listener)
}

func (n *Network) listenersFor(peer *identity.Peer) []string {
	n.mu.Lock()
	names := slices.Sorted(maps.Keys(n.listeners))
	n.mu.Unlock()
	return slices.DeleteFunc(names, func(name string) bool { return n.restrictionOf(name) != nil || !n.mayDial(peer, name) })
}
