package simnet

import (
	"net"
	"net/netip"
	"sync"
)

const backlog = 128

type listener struct {
	p       *Process
	at      netip.AddrPort
	arrived sync.Cond

	// Guarded by the network's mu.
	queue  []*stream
	closed bool
}

func newListener(p *Process, at netip.AddrPort) *listener {
	l := &listener{p: p, at: at}
	l.arrived.L = &p.n.mu
	return l
}

func (l *listener) Accept() (net.Conn, error) {
	l.p.n.mu.Lock()
	defer l.p.n.mu.Unlock()
	for !l.closed && (len(l.queue) == 0 || l.p.stalled) {
		l.arrived.Wait()
	}
	if l.closed {
		return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.Addr(), Err: net.ErrClosed}
	}
	s := l.queue[0]
	l.queue = l.queue[1:]
	return s, nil
}

func (l *listener) Close() error {
	l.p.n.mu.Lock()
	defer l.p.n.mu.Unlock()
	if l.closed {
		return net.ErrClosed
	}
	l.shutLocked()
	return nil
}

func (l *listener) wake() { l.arrived.Broadcast() }

func (l *listener) shutLocked() {
	if l.closed {
		return
	}
	l.closed = true
	delete(l.p.host.listens, l.at.Port())
	delete(l.p.sockets, l)
	for _, s := range l.queue {
		s.abortLocked()
	}
	l.queue = nil
	l.arrived.Broadcast()
}

func (l *listener) Addr() net.Addr { return tcpAddr(l.at) }
