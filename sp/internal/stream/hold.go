package stream

import (
	"net"
	"time"

	"github.com/parley-mesh/parley/internal/auth/gate"
)

// While the Pass of a connection is not valid, its Writer gives the kernel nothing, and its Reader keeps what arrives.
// The Pass is looked at for each system call, not for each message.

// Hold makes the messages of a TLS connection depend on pass. Call it before NewReader and NewWriter.
func Hold(conn net.Conn, permit *gate.Permit) {
	if c, ok := conn.(*tlsConn); ok {
		c.permit = permit
	}
}

// hold is what a Reader or Writer needs to wait for the Pass. The zero value holds nothing.
type hold struct {
	permit  *gate.Permit
	closing chan struct{} // closed with the connection
}

// awaitPermit returns nil once the Pass is valid.
func (h hold) awaitPermit(interrupts <-chan struct{}) error {
	for {
		retry, err := h.permit.Renew()
		if retry == nil {
			return err
		}
		select {
		case <-retry:
		case <-interrupts:
			return ErrInterrupted
		case <-h.closing:
			return net.ErrClosed
		}
	}
}

// release waits until the bytes that were read may be used.
func (r *Reader) release() error {
	r.held = true
	for {
		if retry, _ := r.hold.permit.Renew(); retry != nil && r.interrupted.Load() {
			return ErrInterrupted
		}
		if err := r.hold.awaitPermit(r.interrupts); err != ErrInterrupted {
			r.held = err != nil
			r.due = time.Time{} // the wait is no stall of the peer
			return err
		}
	}
}

// release waits until bytes may be written.
func (w *Writer) release() error {
	err := w.sealer.conn.awaitPermit(nil)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.endStallLocked() // the wait is no stall of the peer
	return err
}
