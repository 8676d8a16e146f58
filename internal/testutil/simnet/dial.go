package simnet

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"time"
)

// synRepeat is the initial SYN retransmission timeout, which doubles with each attempt.
const synRepeat = time.Second

var (
	errNoRoute = os.NewSyscallError("connect", syscall.ENETUNREACH)
	errRefused = os.NewSyscallError("connect", syscall.ECONNREFUSED)

	// Reasons why a SYN gets no answer.
	errMovedAway = errors.New("simnet: the host has moved away")
	errDropped   = errors.New("simnet: the SYN was dropped")
)

// A dial is a connecting socket.
type dial struct {
	p        *Process
	to       netip.AddrPort
	reusable bool          // created by DialFrom
	crossed  chan struct{} // closed when a simultaneous open by the other end has created the stream

	// Guarded by the network's mu.
	from   endpoint
	port   uint16
	seenAs netip.AddrPort // the source address as seen by the other end
	stream *stream
}

// syn is one attempt of a dial.
type syn struct {
	to          endpoint
	port        uint16
	balanced    bool
	there, back time.Duration
	arrives     bool // both the SYN and its answer get through
}

func (p *Process) DialContext(ctx context.Context, address string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, dialError(to, err)
	}
	d := &dial{p: p, to: to}
	return d.run(ctx)
}

// DialFrom dials from the given local address. As on Linux, it cannot reuse a port that a listener or a connection from
// DialContext holds.
func (p *Process) DialFrom(ctx context.Context, local, to netip.AddrPort) (net.Conn, error) {
	d := &dial{p: p, to: to, reusable: true, crossed: make(chan struct{})}
	if err := d.bind(local); err != nil {
		return nil, dialError(to, err)
	}
	return d.run(ctx)
}

func dialError(to netip.AddrPort, err error) error {
	return &net.OpError{Op: "dial", Net: "tcp", Addr: tcpAddr(to), Err: err}
}

func (d *dial) bind(local netip.AddrPort) error {
	n, h := d.p.n, d.p.host
	n.mu.Lock()
	defer n.mu.Unlock()
	if !local.IsValid() {
		local = netip.AddrPortFrom(netip.IPv4Unspecified(), local.Port())
	}
	if err := d.p.checkBindLocked(local, h.listens[local.Port()] != nil); err != nil {
		return err
	}
	if err := d.routeLocked(local.Addr()); err != nil {
		return err
	}
	port := local.Port()
	if port == 0 {
		port = h.freePortLocked()
	} else if err := d.mayShareLocked(port); err != nil {
		return err
	}
	d.takePortLocked(port)
	n.opening = append(n.opening, d)
	return nil
}

func (d *dial) mayShareLocked(port uint16) error {
	duplicate := slices.ContainsFunc(d.p.n.opening, func(other *dial) bool {
		return other.from == d.from && other.port == port && other.to == d.to
	})
	for _, s := range d.p.n.streams {
		for _, end := range []*stream{s, s.peer} {
			if end.closed || end.ends.from.location != d.from.location || end.local.Port() != port {
				continue
			}
			if !end.reusable {
				return os.NewSyscallError("bind", syscall.EADDRINUSE)
			}
			duplicate = duplicate || end.remote == d.to
		}
	}
	if duplicate {
		return os.NewSyscallError("connect", syscall.EADDRNOTAVAIL)
	}
	return nil
}

func (d *dial) routeLocked(bound netip.Addr) error {
	from, ok := d.p.host.sourceLocked(bound, d.to.Addr())
	if !ok {
		return errNoRoute
	}
	d.from = from
	return nil
}

// rerouteLocked updates the source of an unbound dial, in case its host has moved.
func (d *dial) rerouteLocked() error {
	switch {
	case d.p.killed:
		return net.ErrClosed
	case d.reusable:
		return nil
	}
	return d.routeLocked(netip.IPv4Unspecified())
}

func (d *dial) takePortLocked(port uint16) {
	d.port = port
	d.seenAs = netip.AddrPortFrom(d.from.ip, port)
	if d.from.public.IsValid() {
		d.seenAs = d.from.site.streamOutLocked(d.seenAs, d.to)
	}
}

func (d *dial) run(ctx context.Context) (net.Conn, error) {
	err := d.handshake(ctx)
	d.p.n.mu.Lock()
	defer d.p.n.mu.Unlock()
	d.stopOpeningLocked()
	if err == nil {
		return d.stream, nil
	}
	if d.stream != nil {
		d.stream.shutLocked()
	}
	return nil, dialError(d.to, err)
}

func (d *dial) stopOpeningLocked() {
	d.p.n.opening = slices.DeleteFunc(d.p.n.opening, func(other *dial) bool { return other == d })
}

func (d *dial) handshake(ctx context.Context) error {
	for wait := synRepeat; ; wait *= 2 {
		repeatAt := time.Now().Add(wait)
		s, err := d.send()
		if err != nil {
			return err
		}
		err = d.awaitAnswer(ctx, s)
		if errors.Is(err, errMovedAway) {
			continue
		}
		if !errors.Is(err, errDropped) {
			return err
		}
		select {
		case <-time.After(time.Until(repeatAt)):
		case <-d.crossed:
			return sleep(ctx, s.there+s.back) // this end answers, and waits for the acknowledgement
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// send picks the delay and loss of a SYN and its answer.
func (d *dial) send() (s syn, err error) {
	n := d.p.n
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := d.rerouteLocked(); err != nil {
		return s, err
	}
	n.counts.Dials++
	s.to, s.port = n.destinationLocked(d.from, d.to, (*Site).insideLocked)
	if b := n.balancers[d.to]; b != nil && d.from.scope() == nil {
		if backend, ok := b.nextLocked(); ok {
			s = syn{to: backend, port: b.port, balanced: true}
		}
	}
	out, in := n.pathLocked(pair{d.from, s.to}), n.pathLocked(pair{s.to, d.from})
	var lostOut, lostIn bool
	s.there, lostOut = out.delay(&out.segments)
	s.back, lostIn = in.delay(&in.segments)
	admitted := s.to.router || n.hostLocked(s.to.location).admitsLocked(d.from.location, s.port, false)
	s.arrives = admitted && !lostOut && !lostIn && !out.fault.Cut && !in.fault.Cut
	return s, nil
}

func (d *dial) awaitAnswer(ctx context.Context, s syn) error {
	if !s.arrives {
		return errDropped
	}
	if err := sleep(ctx, s.there); err != nil {
		return err
	}
	answer := d.arrive(s)
	if errors.Is(answer, errMovedAway) || errors.Is(answer, errDropped) {
		return answer
	}
	if err := sleep(ctx, s.back); err != nil {
		return err
	}
	return answer
}

func (d *dial) arrive(s syn) error {
	n := d.p.n
	n.mu.Lock()
	defer n.mu.Unlock()
	scope := d.from.scope()
	if err := d.rerouteLocked(); err != nil {
		return err
	}
	if d.stream != nil {
		return nil // simultaneous open: the other end's SYN has already created the stream
	}
	if i := slices.IndexFunc(n.opening, d.mirrorsLocked); i >= 0 {
		return d.crossLocked(n.opening[i], s)
	}
	h := n.hostLocked(s.to.location)
	l := h.listenerAtLocked(s.to.ip, s.port)
	switch {
	case s.to.router && s.to.site.nat != NATRejects:
		return errDropped
	case !s.to.router && h.vacant, d.from.scope() != scope:
		return errMovedAway
	case s.to.router, l == nil, len(l.queue) >= backlog:
		n.counts.Refused++
		d.stopOpeningLocked()
		return errRefused
	}
	if !d.reusable {
		d.takePortLocked(d.p.host.freePortLocked())
	}
	if s.balanced {
		d.seenAs = netip.AddrPortFrom(d.to.Addr(), n.hostLocked(location{ip: d.to.Addr()}).freePortLocked())
	}
	l.queue = append(l.queue, d.connectLocked(l.p, s))
	l.arrived.Signal()
	return nil
}

func (d *dial) mirrorsLocked(other *dial) bool {
	return other != d && other.seenAs == d.to && other.to == d.seenAs && other.from.scope() == d.from.scope()
}

func (d *dial) crossLocked(other *dial, s syn) error {
	admitted := other.p.host.admitsLocked(d.from.location, other.port, false) && d.p.host.admitsLocked(other.from.location, d.port, false)
	if !admitted || other.p.killed || !d.p.n.pathLocked(pair{d.from, other.from}).broken.IsZero() {
		return errDropped
	}
	s.to, s.port = other.from, other.port
	other.stream = d.connectLocked(other.p, s)
	other.stream.reusable = true
	other.stopOpeningLocked()
	close(other.crossed)
	return nil
}

func (d *dial) connectLocked(peer *Process, s syn) *stream {
	ends := pair{d.from, s.to}
	near, far := newStream(d.p, ends, d.port, d.to), newStream(peer, ends.reverse(), s.port, d.seenAs)
	near.peer, far.peer = far, near
	near.dialed = true
	near.reusable = d.reusable
	near.measureLocked(s.there + s.back)
	far.measureLocked(s.there + s.back)
	d.p.n.streams = append(d.p.n.streams, near)
	d.stream = near
	d.stopOpeningLocked()
	return far
}

func sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
