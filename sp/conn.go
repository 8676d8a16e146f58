package sp

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// A pipe is one connection after the handshake. Its first error closes it.
type pipe struct {
	conn   net.Conn
	remote net.Addr
	set    *settings
	in     *stream.Reader
	out    *stream.Writer
	peer   peerInfo

	accepted time.Time // when the listener began the handshake; zero for a dialed connection

	cause     atomic.Pointer[error]
	closeOnce await.Once
	closed    chan struct{}
	onClose   func() // called last by Close; may be nil; initially releases the listener's slot
	unwatch   func() // stops the check for an unreachable host; nil if TCP_USER_TIMEOUT is used instead
	guard     sync.WaitGroup
}

// newPipe returns a pipe for conn. freeSlot releases the listener's slot, and is nil for a dialed connection. Writes to
// a dialed peer have no stall timeout, because a peer that stops reading is applying backpressure.
func newPipe(conn net.Conn, peer peerInfo, set *settings, freeSlot func()) *pipe {
	p := &pipe{conn: conn, remote: conn.RemoteAddr(), peer: peer, set: set, onClose: freeSlot, closed: make(chan struct{})}
	raw, stall := stream.RawConn(conn), set.StallTimeout
	if freeSlot == nil || set.backPressure {
		stall = 0
		p.unwatch = tcp.Watch(stream.Underlying(conn), set.vanishTime, func() { p.broken(tcp.ErrVanished) })
	}
	stream.Hold(conn, set.permitFor(peer.tls))
	p.in = stream.NewReader(conn, raw, set.maxFrame, set.StallTimeout, set.Poll, &set.stats.traffic)
	p.out = stream.NewWriter(conn, raw, set.QueueBytes, stall, &set.stats.traffic, p.broken)
	p.out.Acknowledged = func() uint64 {
		progress, _ := tcp.Progress(stream.Underlying(conn))
		return progress.Acknowledged
	}
	if set.wired().Budget != nil {
		p.out.Share(set.wired().Budget)
	}
	if set.wired().AnyPace || peer.name != "" {
		p.in.AllowSlowPeer()
		p.out.AllowSlowPeer()
	}
	if set.Identity != nil {
		p.guard.Go(p.reauthenticate)
	}
	return p
}

// broken fails the connection without waiting. The reader then closes the pipe.
func (p *pipe) broken(err error) {
	_ = p.fail(err)
	_ = p.conn.Close()
}

func (p *pipe) closeWrite() {
	_ = underlay.CloseWrite(p.conn) // not every transport supports it
}

// fail records err as the reason why the pipe closed, and counts and logs it. If a reason is already recorded, fail
// changes nothing. It returns the recorded reason.
func (p *pipe) fail(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = fmt.Errorf("%w for %v", errStalled, p.set.StallTimeout)
	} else {
		err = wire.NetError(err)
	}
	if !p.cause.CompareAndSwap(nil, &err) {
		return p.closeCause()
	}
	switch {
	case errors.Is(err, errStalled):
		p.set.stats.stall.Add(1)
		p.set.log.Warn("sp: peer disconnected, it stalled", "peer", p.remote, "err", err)
	case errors.Is(err, ErrOversized):
		p.set.stats.tooLarge.Add(1)
		p.set.log.Warn("sp: peer disconnected, its message is too large", "peer", p.remote, "err", err)
	case errors.Is(err, ErrMalformed):
		p.set.stats.malformed.Add(1)
		p.set.log.Warn("sp: peer disconnected, its message is malformed", "peer", p.remote, "err", err)
	case errors.Is(err, ErrIdentity):
		p.set.stats.unidentified.Add(1)
		p.set.log.Warn("sp: peer disconnected, its certificate or the policy no longer allows the connection", "peer", p.remote, "err", err)
	default:
		p.set.log.Debug("sp: connection closed", "peer", p.remote, "err", err)
	}
	return err
}

func (p *pipe) closeCause() error {
	if err := p.cause.Load(); err != nil {
		return *err
	}
	return ErrClosed
}

func (p *pipe) hasEnded() bool { return p.cause.Load() != nil }

func (p *pipe) rtt() time.Duration {
	// Use the minimum. The mean would include the handler's time, because ACKs are piggybacked on replies.
	progress, _ := tcp.Progress(stream.Underlying(p.conn))
	return cmp.Or(progress.MinRoundTrip, p.peer.handshakeRTT)
}

const lingerTime = time.Second

// Close closes the connection and waits for the writer to exit. Data that was already written still reaches the peer.
func (p *pipe) Close() error {
	p.closeOnce.Do(func() {
		closed := ErrClosed
		p.cause.CompareAndSwap(nil, &closed)
		p.out.Close(p.closeCause())
		_ = p.conn.Close()
		p.out.Wait()
		if p.unwatch != nil {
			p.unwatch()
		}
		close(p.closed)
		p.guard.Wait()
		if p.onClose != nil {
			p.onClose()
		}
	})
	return nil
}

func (p *pipe) abort(err error) {
	_ = p.fail(err)
	_ = p.Close()
}
