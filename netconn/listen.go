package netconn

import (
	"fmt"
	"net"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Listen returns a listener that any node, including this one, can dial by name. Accepted connections have the
// type [*Conn]. Closing the listener releases the name and leaves accepted connections open.
//
// Errors: [*codec.NameError], [ErrInUse], [ErrClosed].
func (n *Network) Listen(name string) (net.Listener, error) { return n.listen(name, byNetwork) }

func (n *Network) listen(name string, answerer answerer) (net.Listener, error) {
	l, err := n.addListener(name, answerer)
	if err != nil {
		return nil, err
	}
	n.warnIfReserved(name)
	return l, nil
}

func (n *Network) addListener(name string, answerer answerer) (*listener, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	err := valid.Listener(name)
	switch {
	case err != nil:
	case n.refusing:
		err = ErrClosed
	case n.listeners[name] != nil:
		err = ErrInUse
	default:
		l := &listener{network: n, addr: n.ownAddr(name), answerer: answerer}
		n.listeners[name] = l
		return l, nil
	}
	return nil, fmt.Errorf("netconn: listen %q: %w", name, err)
}

func (n *Network) ownAddr(listener string) Addr {
	return Addr{Node: n.node.Name(), Listener: listener, Proven: n.identity != nil}
}

type listener struct {
	network  *Network
	addr     Addr
	answerer answerer

	// network.mu guards these fields.
	backlog  []*Conn // connections waiting for Accept
	reserved int     // backlog slots for connections whose reply is still being written
	closed   error
	changed  await.Notifier
}

func (l *listener) Addr() net.Addr { return &l.addr }

func (l *listener) Accept() (net.Conn, error) {
	mu := &l.network.mu
	mu.Lock()
	defer mu.Unlock()
	l.changed.Await(mu, nil, nil, func() bool { return l.closed != nil || len(l.backlog) > 0 })
	if l.closed != nil {
		return nil, &net.OpError{Op: "accept", Net: network, Addr: &l.addr, Err: l.closed}
	}
	c := l.backlog[0]
	l.backlog[0] = nil
	l.backlog = l.backlog[1:]
	return c, nil
}

func (l *listener) Close() error {
	l.closeFor(net.ErrClosed)
	return nil
}

func (l *listener) closeFor(reason error) {
	n := l.network
	n.mu.Lock()
	backlog := l.backlog
	if l.closed == nil {
		l.closed, l.backlog = reason, nil
		delete(n.listeners, l.addr.Listener)
		l.changed.Notify()
	}
	n.mu.Unlock()
	for _, c := range backlog {
		c.reset(reason)
	}
}

// settle uses the backlog slot reserved for c.
func (l *listener) settle(c *Conn, isIntact bool) {
	n := l.network
	n.mu.Lock()
	l.reserved--
	queued := isIntact && l.closed == nil
	if queued {
		l.backlog = append(l.backlog, c)
		if l.answerer == byNetwork {
			n.stats.Accepted++
		}
		l.changed.Notify()
	}
	n.mu.Unlock()
	if !queued {
		c.reset(net.ErrClosed)
	}
}
