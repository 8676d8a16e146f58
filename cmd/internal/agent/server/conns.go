package server

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/internal/net/fairlimit"
)

// connLimiter is a TCP listener that bounds its connections and can close them all.
type connLimiter struct {
	*net.TCPListener
	stats *counters

	mu     sync.Mutex
	conns  map[*conn]struct{}
	slots  fairlimit.Limiter
	closed bool
}

func newConnLimiter(l *net.TCPListener, most int, stats *counters) *connLimiter {
	return &connLimiter{
		TCPListener: l, stats: stats,
		conns: make(map[*conn]struct{}), slots: fairlimit.New(most),
	}
}

func (l *connLimiter) Accept() (net.Conn, error) {
	for {
		tcp, err := l.AcceptTCP()
		if err != nil {
			return nil, err
		}
		if c := l.take(tcp, fairlimit.Owner(tcp.RemoteAddr())); c != nil {
			return c, nil
		}
		l.stats.connectionsRefused.Add(1)
		_ = tcp.Close()
	}
}

// take assigns a slot to tcp, or returns nil if none is free. from is the client's network, which gets a fair share of
// the slots.
func (l *connLimiter) take(tcp *net.TCPConn, from netip.Prefix) *conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || !l.slots.Fits(from, 1) {
		return nil
	}
	c := &conn{TCPConn: tcp, from: from, in: l}
	l.conns[c] = struct{}{}
	l.slots.Take(from, 1)
	return c
}

func (l *connLimiter) release(c *conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, ok := l.conns[c]; !ok {
		return
	}
	delete(l.conns, c)
	l.slots.Release(c.from, 1)
}

func (l *connLimiter) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.conns)
}

func (l *connLimiter) closeAll() {
	l.mu.Lock()
	l.closed = true
	all := slices.Collect(maps.Keys(l.conns))
	l.mu.Unlock()
	for _, c := range all {
		_ = c.Close()
	}
}

type conn struct {
	*net.TCPConn
	from netip.Prefix
	in   *connLimiter
}

func (c *conn) Close() error {
	c.in.release(c)
	return c.TCPConn.Close()
}
