package netconn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// StopListening permanently closes all listeners. Dials to this node fail with [ErrClosing], and dials to a
// group fail over to another member. Open connections are unaffected, and this node can still dial.
func (n *Network) StopListening() {
	n.mu.Lock()
	n.refusing = true
	listeners := slices.Collect(maps.Values(n.listeners))
	n.mu.Unlock()
	for _, l := range listeners {
		l.closeFor(ErrClosed)
	}
}

// Shutdown closes all listeners and connections, and waits until the peers have received all data that was
// written. It does not wait for the application at either end, because it cannot distinguish an idle
// connection from one with a request in progress. Stop servers first, for example with http.Server.Shutdown.
//
// The peer of a connection that was still open gets [ErrLost] instead of io.EOF. It first reads all data, except that
// an unsecured connection can lose its last bytes if it is relayed, or on systems other than Linux.
//
// Dials in progress fail with [ErrClosed]. Shutdown returns an error with the number of connections whose data was not
// delivered. That happens if ctx is done first, the peer becomes unreachable, or the peer reads nothing for
// [Config.Linger]. As with TCP, it is not an error if a peer closes or resets the connection before reading everything.
func (n *Network) Shutdown(ctx context.Context) error {
	defer n.Close()
	n.stop()
	conns := n.allConns()
	for _, c := range conns {
		c.closeFor(ErrClosed)
	}
	n.mu.Lock()
	n.removed.Await(&n.mu, ctx.Done(), nil, func() bool { return len(n.conns) == 0 })
	remaining := maps.Clone(n.conns)
	n.mu.Unlock()

	var undelivered []*Conn
	for _, c := range conns {
		_, lingers := remaining[c]
		if c.deliveryState().abandoned || lingers && c.hasUndelivered() {
			undelivered = append(undelivered, c)
		}
	}
	if len(undelivered) == 0 {
		return nil
	}
	reason := cmp.Or(context.Cause(ctx), errors.New("the peers are gone or not reading"))
	example := undelivered[0].remote
	return fmt.Errorf("netconn: shutdown: peers have not received all bytes on %d of %d connections, such as %q with %s: %w",
		len(undelivered), len(conns), example.Listener, example.Node, reason)
}

// Close closes all listeners and connections immediately, as exiting the process would. Their methods then
// return [ErrClosed]. Close always returns nil and may be called more than once.
func (n *Network) Close() error {
	n.stop()
	n.cancel(ErrClosed)
	_ = n.port.Close() // cannot fail
	for _, c := range n.allConns() {
		c.abort(ErrClosed)
	}
	n.tasks.Close()
	n.tasks.Wait()
	return nil
}

func (n *Network) stop() {
	n.StopListening()
	n.stopDialing()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stopping = true
}

func (n *Network) isStopping() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.stopping
}
