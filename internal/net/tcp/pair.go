package tcp

import (
	"io"
	"net"
	"sync/atomic"
)

// Pair watches two connections between which a node copies. Its methods may be called concurrently.
type Pair struct {
	ends   [2]net.Conn
	hasAll [2]atomic.Bool // all bytes of the other end were written to this one
	stop   func()
}

// WatchPair is [WatchHost] for both. It also notices an end that goes away after it has ended its direction,
// which no read shows any more.
func WatchPair(a, b net.Conn, gone func()) *Pair {
	p := &Pair{ends: [2]net.Conn{a, b}}
	SetKeepAlive(a, KeepAlive)
	SetKeepAlive(b, KeepAlive)
	p.stop = poll(VanishTime/3, func() bool { return p.isGone(0) || p.isGone(1) }, gone)
	return p
}

// Copied notes that the copy to one of the two has ended.
func (p *Pair) Copied(to io.Writer) {
	for i, end := range p.ends {
		if to == io.Writer(end) {
			p.hasAll[i].Store(true)
		}
	}
}

// Stop ends the watch.
func (p *Pair) Stop() { p.stop() }

// isGone lets the last bytes of a closed end wait for a slow reader.
func (p *Pair) isGone(i int) bool {
	if unanswered(p.ends[i]) >= VanishTime {
		return true
	}
	other := 1 - i
	return p.hasAll[other].Load() && isClosed(p.ends[i]) && Undelivered(p.ends[other]) == 0
}
