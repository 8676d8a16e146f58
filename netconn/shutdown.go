package netconn

import (
	"context"
	"fmt"
	"maps"
	"slices"
)

// StopListening closes all listeners for good. Dialers get [ErrClosing], and those of a group choose another member.
// Open connections go on, and this node can still dial.
func (n *Network) StopListening() {
	n.mu.Lock()
	n.refusing = true
	listeners := slices.Collect(maps.Values(n.listeners))
	n.mu.Unlock()
	for _, l := range listeners {
		l.closeFor(ErrClosed)
	}
}

// Shutdown closes all listeners and connections, and waits until the peers have the bytes that were written.
// It does not wait for the programs at either end, since it cannot tell an idle connection from one whose answer is
// being worked on. So stop servers first, as by http.Server.Shutdown.
//
// With identities, the peer of a connection that was still open reads all bytes and then [ErrLost], not io.EOF.
//
// When ctx ends first, the error counts the connections that still had bytes to deliver.
func (n *Network) Shutdown(ctx context.Context) error {
	defer n.Close()
	n.stop()
	for _, c := range n.allConns() {
		c.closeFor(ErrClosed)
	}
	n.mu.Lock()
	n.removed.Await(&n.mu, ctx.Done(), nil, func() bool { return len(n.conns) == 0 })
	n.mu.Unlock()
	undelivered := 0
	for _, c := range n.allConns() {
		if c.hasUndelivered() {
			undelivered++
		}
	}
	if undelivered > 0 {
		return fmt.Errorf("netconn: shutdown: the peers of %d connections have not taken all bytes: %w", undelivered, context.Cause(ctx))
	}
	return nil
}

// Close closes all listeners and connections at once, as the end of the process would. Their calls return
// [ErrClosed]. It returns nil and may be called again.
func (n *Network) Close() error {
	n.stop()
	n.cancel(ErrClosed)
	_ = n.port.Close() // it cannot fail
	for _, c := range n.allConns() {
		c.abort(ErrClosed)
	}
	n.crew.Dismiss()
	n.crew.Wait()
	return nil
}

// stop admits no further connections in either direction.
func (n *Network) stop() {
	n.StopListening()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stopping = true
}

func (n *Network) isStopping() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.stopping
}
