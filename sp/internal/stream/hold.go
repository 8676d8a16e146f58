package stream

import (
	"net"
	"time"

	"github.com/parley-mesh/parley/internal/auth/gate"
)

// A connection's permit is invalid while this node may have missed a certificate revocation. During that time, its
// Writer passes nothing to the kernel, and its Reader withholds the data that arrives. The permit is checked once per
// system call, not per message.

// Hold pauses the traffic of a TLS connection whenever permit is invalid. Call it before NewReader and NewWriter.
func Hold(conn net.Conn, permit *gate.Permit) {
	if c, ok := conn.(*tlsConn); ok {
		c.permit = permit
	}
}

// hold lets a Reader or Writer wait for the permit. The zero value never blocks.
type hold struct {
	permit  *gate.Permit
	closing chan struct{}
}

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

func (r *Reader) release() error {
	r.held = true
	for {
		if retry, _ := r.hold.permit.Renew(); retry != nil && r.interrupted.Load() {
			return ErrInterrupted
		}
		if err := r.hold.awaitPermit(r.interrupts); err != ErrInterrupted {
			r.held = err != nil
			r.due = time.Time{} // the wait must not count as a stall by the peer
			return err
		}
	}
}

func (w *Writer) release() error {
	err := w.sealer.conn.awaitPermit(nil)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.endStallLocked() // the wait must not count as a stall by the peer
	return err
}
