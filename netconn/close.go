package netconn

import "net"

// Close closes the connection and unblocks pending calls. It returns immediately. Data that was already
// written is delivered in the background, even if the peer is slow or is still sending; see [Config.Linger].
func (c *Conn) Close() error {
	if !c.closeFor(net.ErrClosed) {
		return c.opError("close", net.ErrClosed)
	}
	return nil
}

// closeFor closes c in order (net.ErrClosed), or so that the peer reads an error. It reports false if c was closed.
func (c *Conn) closeFor(reason error) bool {
	c.mu.Lock()
	first, intact := !c.closed, c.ended.Load() == nil
	if first {
		c.closed = true
		c.endLocked(&closeReason{err: reason})
	}
	c.mu.Unlock()
	switch {
	case !first:
	case !intact:
		c.reset(reason)
	case !c.network.tasks.Start(func() { c.linger(reason == net.ErrClosed) }):
		c.abort(reason)
	}
	return first
}

// endLocked makes calls return, now and from now on. c.mu is held.
func (c *Conn) endLocked(e *closeReason) {
	c.ended.Store(e)
	_ = c.socket.SetDeadline(interrupt)
	c.changed.Notify()
}

// lose ends a connection whose peer is gone.
func (c *Conn) lose(reason error) {
	if c.endReadably(lost(reason)) {
		c.network.count(&c.network.stats.Lost)
	}
}

// endReadably ends c, but leaves the bytes that have arrived to be read. It reports false if c had ended.
func (c *Conn) endReadably(err error) bool {
	c.mu.Lock()
	open, closed := c.ended.Load() == nil, c.closed
	if open {
		c.endLocked(&closeReason{err: err, readable: true})
	}
	c.mu.Unlock()
	if closed { // nobody will take what it lingers for
		if c.hasUndelivered() {
			c.noteAbandoned()
		}
		c.abort(err)
	}
	return open
}

// abort ends c and closes its socket.
func (c *Conn) abort(err error) {
	c.mu.Lock()
	if e := c.ended.Load(); e == nil || e.readable {
		c.endLocked(&closeReason{err: err})
	}
	c.mu.Unlock()
	c.closeSocket()
	c.network.remove(c)
}

// reset is abort, and drops the bytes that have not left. So even without TLS the peer sees no orderly end.
func (c *Conn) reset(err error) {
	if socket, ok := c.socket.(*net.TCPConn); ok {
		_ = socket.SetLinger(0)
	}
	c.abort(err)
}

func (c *Conn) closeSocket() {
	c.unwatch()
	_ = c.socket.Close()
}
