package tcp

import (
	"context"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
)

// Pair watches the two connections of a relayed stream for a vanished peer. Its methods are safe for concurrent use.
type Pair struct {
	ends   [2]net.Conn
	hasAll [2]atomic.Bool // all bytes from the other connection have been written to this one
	stop   func()
}

// WatchPair is like [WatchHost] for both connections. It also detects a peer that disappears after half-closing its
// connection, which no read would reveal.
func WatchPair(a, b net.Conn, gone func()) *Pair {
	p := &Pair{ends: [2]net.Conn{a, b}}
	SetKeepAlive(a, KeepAlive)
	SetKeepAlive(b, KeepAlive)
	p.stop = poll(VanishTime/3, func() bool { return p.isGone(0) || p.isGone(1) }, gone)
	return p
}

// Copied records that all data has been copied to the given connection of the pair.
func (p *Pair) Copied(to io.Writer) {
	for i, end := range p.ends {
		if to == io.Writer(end) {
			p.hasAll[i].Store(true)
		}
	}
}

// ResetUnlessEnded wraps the function that copies each direction, so that a peer reads EOF only if the other one has sent
// it. In every other case, including the death of this process, closing the connections resets them.
func (p *Pair) ResetUnlessEnded(ctx context.Context, copyBytes copyFunc) copyFunc {
	ResetOnClose(p.ends[0], true)
	ResetOnClose(p.ends[1], true)
	var isEnded [2]atomic.Bool // EOF has been passed on to this connection
	return func(to io.Writer, from io.Reader) (int64, error) {
		n, err := copyBytes(to, from)
		source := slices.Index(p.ends[:], from.(net.Conn))
		if err == nil && IsClosed(p.ends[source]) && !isEnded[source].Load() {
			// The kernel reports a reset only once. If a write has received it, a read returns EOF.
			err = syscall.ECONNRESET
		}
		if err == nil {
			isEnded[1-source].Store(true)
			ResetOnClose(p.ends[1-source], false)
		} else {
			AwaitDelivery(ctx, p.ends[1-source], VanishTime)
		}
		return n, err
	}
}

type copyFunc = func(to io.Writer, from io.Reader) (int64, error)

func (p *Pair) Stop() { p.stop() }

// isGone reports whether the peer of connection i is gone. A closed connection counts only once its last bytes have
// reached the other peer, which may be slow.
func (p *Pair) isGone(i int) bool {
	if unanswered(p.ends[i]) >= VanishTime {
		return true
	}
	other := 1 - i
	return p.hasAll[other].Load() && IsClosed(p.ends[i]) && Undelivered(p.ends[other]) == 0
}
