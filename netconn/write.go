package netconn

import (
	"errors"
	"os"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

var errWroteEnd = errors.New("CloseWrite has been called")

// Write implements net.Conn. The bytes that it reports as written will be sent, even if the deadline has
// expired.
func (c *Conn) Write(b []byte) (int, error) {
	if err := c.takeWriting(); err != nil {
		return 0, c.opError("write", err)
	}
	defer c.releaseWriting()
	if c.wroteEnd.Load() {
		return 0, c.opError("write", errWroteEnd)
	}
	n, err := c.write(b)
	if err != nil {
		return n, c.opError("write", c.explain(err))
	}
	return n, nil
}

func (c *Conn) write(b []byte) (written int, _ error) {
	if c.tls == nil {
		return c.stream.Write(b)
	}
	for written < len(b) {
		if c.records.holding.Load() {
			return written, os.ErrDeadlineExceeded
		}
		if err := c.awaitPermit(&c.writeDeadline); err != nil {
			return written, err
		}
		n, err := c.tls.Write(b[written:min(len(b), written+maxRecord)])
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// CloseWrite shuts down the sending side of the connection. The peer reads the remaining data and then io.EOF.
// If the peer is not reading, CloseWrite may block until the write deadline, after which it can be called
// again.
func (c *Conn) CloseWrite() error {
	if err := c.takeWriting(); err != nil {
		return c.opError("close", err)
	}
	defer c.releaseWriting()
	if err := c.writeEnd(true); err != nil {
		return c.opError("close", c.explain(err))
	}
	return nil
}

// writeEnd flushes the held data and shuts down the sending side. The peer reads io.EOF only if graceful is set.
// The caller must have acquired c.writing.
func (c *Conn) writeEnd(graceful bool) error {
	if c.tls == nil && !graceful {
		return nil // closing the socket resets it
	}
	c.allowEOF()
	c.wroteEnd.Store(true)
	if c.tls != nil && graceful {
		if err := c.tls.CloseWrite(); err != nil { // a second call sends nothing
			return err
		}
	}
	if err := c.records.flush(); err != nil {
		return err
	}
	_ = underlay.CloseWrite(c.socket) // fails if the peer has already closed
	return nil
}

func (c *Conn) takeWriting() error {
	if !c.writing.tryTake() {
		if err := c.awaitWriting(); err != nil {
			return err
		}
	}
	if _, err := c.writeTimeLeft(); err != nil {
		c.writing.release()
		return err
	}
	return nil
}

func (c *Conn) awaitWriting() error {
	for {
		changed := c.changed.Next()
		left, err := c.writeTimeLeft()
		if err != nil {
			return err
		}
		var due <-chan time.Time
		if left > 0 {
			due = time.After(left)
		}
		if c.writing.take(changed, due) {
			return nil
		}
	}
}

// writeTimeLeft returns the time until the write deadline, or 0 if there is none. It returns an error if no write may
// start.
func (c *Conn) writeTimeLeft() (time.Duration, error) {
	if c.ended.Load() == nil && !c.timed.Load() {
		return 0, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.ended.Load(); e != nil {
		return 0, e.err
	}
	if c.writeDeadline.IsZero() {
		return 0, nil
	}
	if left := time.Until(c.writeDeadline); left > 0 {
		return left, nil
	}
	return 0, os.ErrDeadlineExceeded
}

// releaseWriting releases c.writing. If the deadline interrupted a TLS record, a goroutine first writes the rest of the
// record. Those bytes were reported as written, and the application may never write again. The goroutine exits at the
// latest when the Conn closes.
func (c *Conn) releaseWriting() {
	if c.records.holding.Load() && c.network.tasks.Start(c.flushAndRelease) {
		return
	}
	c.writing.release()
}

func (c *Conn) flushAndRelease() {
	defer c.writing.release()
	if !c.setFlushing(true) {
		return
	}
	err := c.records.flush()
	if c.setFlushing(false) && err != nil {
		c.endReadably(c.explain(err))
	}
}

// setFlushing suspends or restores the socket's write deadline. It returns false if the Conn is unusable.
func (c *Conn) setFlushing(flushing bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended.Load() != nil {
		return false
	}
	c.flushing = flushing
	if flushing {
		_ = c.socket.SetWriteDeadline(time.Time{})
	} else {
		_ = c.socket.SetWriteDeadline(c.writeDeadline)
	}
	return true
}
