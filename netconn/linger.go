package netconn

import (
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/sp"
)

// A socket that is closed answers further bytes with a reset, and then drops its own unsent ones. So a closed Conn
// keeps its socket, and discards what arrives, until the peer has all bytes or has reset the connection.

const (
	// The pause between two looks at the socket doubles from the first of these to the second.
	lingerPollMin = 2 * time.Millisecond
	lingerPollMax = 250 * time.Millisecond

	// The end itself adds to the unacknowledged bytes: a FIN, and with TLS a close_notify.
	finSize         = 1
	closeNotifySize = 24

	// A node that splices acknowledges bytes before the peer has them, so then only the peer's close is proof.
	// A peer that sends more than splicedDiscard instead has to be told. A shutdown waits splicedShutdownTime.
	splicedDiscard      = 1 << 20
	splicedShutdownTime = time.Second
)

// delivery is the state of a closed Conn's last bytes. Conn.mu guards it.
type delivery struct {
	written bool // the kernel has all of them, and the end
	endSize int  // of the unacknowledged bytes, so many are not the program's

	abandoned bool // the socket was closed although the peer lacked some
}

// linger delivers the last bytes, and closes the socket. orderly says that the program has closed c.
// It ends early when the socket is closed.
func (c *Conn) linger(graceful bool) {
	c.reading.take(nil, nil) // the ending has interrupted the calls that have these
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
	if c.tls != nil && (graceful || c.wroteEnd.Load()) {
		size += closeNotifySize
	}
	c.mu.Lock()
	c.delivery.endSize = size
	c.mu.Unlock()

	_ = c.writeEnd(graceful) // a broken socket shows in awaitDelivery

	c.mu.Lock()
	c.delivery.written = true
	c.mu.Unlock()
}

// noteAbandoned counts c, once, as given up before the peer had taken all bytes.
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

// hasUndelivered reports whether bytes that the program wrote to a closed Conn are known not to have reached
// the next host.
func (c *Conn) hasUndelivered() bool {
	pending := sp.ProgressOf(c.socket).Pending // first: if it includes the end, endSize is set
	d := c.deliveryState()
	return d.abandoned || c.records.holding.Load() || pending > d.endSize
}

// awaitDelivery discards what arrives until the socket can be closed without loss, or is broken.
// It reports false if the peer has taken nothing for Config.Linger.
func (c *Conn) awaitDelivery(graceful bool, written <-chan struct{}) bool {
	var (
		progress  = sp.ProgressOf(c.socket)
		moved     = time.Now()
		discarded int // since the next host has all bytes
	)
	// Where the kernel does not tell what was acknowledged, the peer's close is the only proof, too.
	needsProof := graceful && (c.spliced || progress == sp.Progress{})
	for interval := lingerPollMin; ; interval = min(2*interval, lingerPollMax) {
		n, peerEnded := c.discard(interval)
		if peerEnded && c.awaitEndedPeer(written, interval) {
			return true
		}
		if now := sp.ProgressOf(c.socket); now.Acknowledged != progress.Acknowledged {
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

// awaitEndedPeer takes the place of discard once the peer sends no more. It reports true if the next host has all
// bytes, or the socket is broken, and else false after pause.
//
// The kernel could deliver the remainder alone, but not once its host or container has stopped.
// So a shutdown has to wait for a peer that has called CloseWrite as for any other.
func (c *Conn) awaitEndedPeer(written <-chan struct{}, interval time.Duration) (done bool) {
	timeout := time.After(interval)
	select {
	case <-written:
	case <-timeout:
		return false
	}
	// After the peer's end, reads do not show a reset. Ending our direction again sends nothing, and does show it.
	if !c.hasUndelivered() || underlay.CloseWrite(c.socket) != nil {
		return true
	}
	select {
	case <-timeout:
		return false
	case <-c.network.ctx.Done():
		return true
	}
}

// proofTime returns how long a closed Conn waits for the peer's close.
func (c *Conn) proofTime() time.Duration {
	if c.network.isStopping() {
		return splicedShutdownTime
	}
	return c.network.cfg.Linger
}

// discard reads for d, and returns how much that was, and whether the peer's direction has ended.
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
