package netconn

import (
	"net"

	"github.com/parley-mesh/parley/internal/net/tcp"
)

// Close closes the connection and unblocks pending calls. It returns immediately. Data that was already
// written is delivered in the background, even if the peer is slow or is still sending; see [Config.Linger].
func (c *Conn) Close() error {
	if !c.closeFor(net.ErrClosed) {
		return c.opError("close", net.ErrClosed)
	}
	return nil
}

// closeFor closes c. If reason is net.ErrClosed, the close is graceful. Otherwise, the peer reads an error. It returns
// false if c was already closed.
func (c *Conn) closeFor(reason error) bool {
	c.mu.Lock()
	first, intact := !c.closed, c.ended.Load() == nil
	if first {
		c.closed = true
		c.endLocked(&closeReason{err: reason})
	}
	c.mu.Unlock()
	if first && reason == net.ErrClosed {
		c.allowEOF() // now, because the process may exit before linger runs
	}
	switch {
	case !first:
	case !intact:
		c.reset(reason)
	case !c.network.tasks.Start(func() { c.linger(reason == net.ErrClosed) }):
		c.abort(reason)
	}
	return first
}

// withholdEOF makes the peer read an error however the socket is closed, until allowEOF is called. TLS does not need
// this, because it marks a graceful close.
func (c *Conn) withholdEOF() {
	if c.tls == nil {
		tcp.ResetOnClose(c.socket, true)
	}
}

func (c *Conn) allowEOF() {
	if c.tls == nil {
		tcp.ResetOnClose(c.socket, false)
	}
}

// endLocked interrupts pending calls and makes future ones fail with e. c.mu is held.
func (c *Conn) endLocked(e *closeReason) {
	c.ended.Store(e)
	_ = c.socket.SetDeadline(interrupt)
	c.changed.Notify()
}

// lose fails a connection whose peer is gone.
func (c *Conn) lose(reason error) {
	if c.endReadably(lost(reason)) {
		c.network.count(&c.network.stats.Lost)
	}
}

// endReadably fails c, but still lets Read return the bytes that have arrived. It returns false if c had already
// failed or been closed.
func (c *Conn) endReadably(err error) bool {
	c.mu.Lock()
	open, closed := c.ended.Load() == nil, c.closed
	if open {
		c.endLocked(&closeReason{err: err, readable: true})
	}
	c.mu.Unlock()
	if closed { // stop lingering, since the peer will never read the remaining data
		if c.hasUndelivered() {
			c.noteAbandoned()
		}
		c.abort(err)
	}
	return open
}

func (c *Conn) abort(err error) {
	c.mu.Lock()
	if e := c.ended.Load(); e == nil || e.readable {
		c.endLocked(&closeReason{err: err})
	}
	c.mu.Unlock()
	c.closeSocket()
	c.network.remove(c)
}

// reset is like abort, but also discards unsent bytes, so that the peer sees an error even without TLS.
func (c *Conn) reset(err error) {
	tcp.ResetOnClose(c.socket, true)
	c.abort(err)
}

func (c *Conn) closeSocket() {
	c.unwatch()
	_ = c.socket.Close()
}
