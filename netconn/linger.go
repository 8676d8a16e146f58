package netconn

import (
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// A closed socket responds to incoming data with a reset, and then drops its own unsent data. A closed Conn therefore
// keeps its socket open (lingers) and discards incoming data, until the peer has received everything or has reset the
// connection.

const (
	// The interval at which the socket is polled doubles from lingerPollMin to lingerPollMax.
	lingerPollMin = 2 * time.Millisecond
	lingerPollMax = 250 * time.Millisecond

	// These are the bytes that closing adds to the unacknowledged count: a FIN and, with TLS, a close_notify alert.
	finSize         = 1
	closeNotifySize = 24

	// A relay or home acknowledges data before the peer has it, so on a relayed connection only the peer's close proves
	// delivery. A closed Conn stops waiting for that close once it has discarded more than splicedDiscard incoming
	// bytes, so that a peer that keeps sending gets a reset. During a shutdown, it waits only for splicedShutdownTime.
	splicedDiscard      = 1 << 20
	splicedShutdownTime = time.Second
)

// delivery tracks the remaining data of a closed Conn. Conn.mu guards it.
type delivery struct {
	written bool // all data and the FIN have been passed to the kernel
	endSize int  // how many of the unacknowledged bytes are FIN and close_notify

	abandoned bool // the socket was closed before the peer had received everything
}

// linger delivers the remaining data and then closes the socket. graceful is true if the application closed c. linger
// returns early if the socket is closed.
func (c *Conn) linger(graceful bool) {
	c.reading.take(nil, nil) // endLocked has interrupted any calls that hold these locks
	c.writing.take(nil, nil)
	_ = c.socket.SetWriteDeadline(time.Time{})
	var writer sync.WaitGroup
	defer writer.Wait()
	written := make(chan struct{})
	writer.Go(func() {
		defer close(written)
		c.writeLastBytes(graceful)
	})
	if c.awaitDelivery(graceful, written) {
		c.abort(net.ErrClosed)
		return
	}
	n := c.network
	c.noteAbandoned()
	n.log.Warn("abandoned a closed connection whose peer does not read the remaining bytes",
		"peer", c.remote.Node, "listener", c.remote.Listener, "after", n.cfg.Linger)
	c.reset(net.ErrClosed)
}

func (c *Conn) writeLastBytes(graceful bool) {
	size := finSize
	if isFinished := graceful || c.wroteEnd.Load(); c.tls != nil && isFinished {
		size += closeNotifySize
	} else if c.tls == nil && !isFinished {
		size = 0
	}
	c.mu.Lock()
	c.delivery.endSize = size
	c.mu.Unlock()

	_ = c.writeEnd(graceful) // awaitDelivery detects a broken socket

	c.mu.Lock()
	c.delivery.written = true
	c.mu.Unlock()
}

func (c *Conn) noteAbandoned() {
	c.mu.Lock()
	first := !c.delivery.abandoned
	c.delivery.abandoned = true
	c.mu.Unlock()
	if first {
		c.network.count(&c.network.stats.Abandoned)
	}
}

func (c *Conn) deliveryState() delivery {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.delivery
}

// hasUndelivered reports whether any application data of a closed Conn is known not to have reached the next hop.
func (c *Conn) hasUndelivered() bool {
	// Read this before the delivery state, so that endSize is set if pending includes the FIN.
	pending := c.progress().Pending
	d := c.deliveryState()
	return d.abandoned || c.records.holding.Load() || pending > d.endSize
}

// awaitDelivery discards incoming data until the socket can be closed without loss, or is broken. It returns false if
// the peer has acknowledged nothing for Config.Linger.
func (c *Conn) awaitDelivery(graceful bool, written <-chan struct{}) bool {
	var (
		progress  = c.progress()
		moved     = time.Now()
		discarded int // incoming bytes dropped after the next hop acknowledged all outgoing data
	)
	// Wait for the peer's close if the connection is relayed, or if the kernel does not report acknowledgments.
	needsProof := graceful && (c.spliced || progress == underlay.Progress{})
	for interval := lingerPollMin; ; interval = min(2*interval, lingerPollMax) {
		n, peerEnded := c.discard(interval)
		if peerEnded && c.awaitEndedPeer(written, interval) {
			return true
		}
		if now := c.progress(); now.Acknowledged != progress.Acknowledged {
			progress, moved = now, time.Now()
		}
		idle := time.Since(moved)
		if !c.deliveryState().written || c.hasUndelivered() {
			if idle >= c.network.cfg.Linger {
				return false
			}
			continue
		}
		discarded += n
		if !needsProof || discarded > splicedDiscard || idle >= c.proofTime() {
			return true
		}
	}
}

// awaitEndedPeer waits for delivery once the peer has stopped sending, when reads no longer block. It returns true if
// the next hop has all data or the socket is broken, and otherwise false after interval.
//
// The kernel would deliver the remaining data without this wait, but not if its host or container stops first.
func (c *Conn) awaitEndedPeer(written <-chan struct{}, interval time.Duration) (done bool) {
	timeout := time.After(interval)
	select {
	case <-written:
	case <-timeout:
		return false
	}
	if !c.hasUndelivered() || c.isReset() {
		return true
	}
	select {
	case <-timeout:
		return false
	case <-c.network.ctx.Done():
		return true
	}
}

// isReset detects a reset after the peer's FIN, which reads do not report. Neither call sends anything.
func (c *Conn) isReset() bool {
	if c.wroteEnd.Load() {
		return underlay.CloseWrite(c.socket) != nil
	}
	_, err := c.socket.Write(nil)
	return err != nil
}

func (c *Conn) proofTime() time.Duration {
	if c.network.isStopping() {
		return splicedShutdownTime
	}
	return c.network.cfg.Linger
}

func (c *Conn) discard(d time.Duration) (discarded int, ended bool) {
	_ = c.socket.SetReadDeadline(time.Now().Add(d))
	buf := make([]byte, 512)
	for {
		n, err := c.socket.Read(buf)
		discarded += n
		if err != nil {
			return discarded, !errors.Is(err, os.ErrDeadlineExceeded)
		}
		if n == len(buf) && n < maxRecord {
			buf = make([]byte, maxRecord)
		}
	}
}
