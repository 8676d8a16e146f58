package dial

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// detourSearchRate limits the searches for a better address than a load balancer's.
var detourSearchRate = pace.Rate{Every: time.Minute, Burst: 1}

// dialDirect connects at the best address of q.To. If that is slow or fails, a search looks for another.
func (d *Dialer) dialDirect(ctx context.Context, q Request) (found, error) {
	r := q.To
	d.mu.Lock()
	addr, level := d.chooseLocked(r)
	doubted := d.pathOfLocked(r).suspected && q.use != forProbe
	isOnly := !r.Leaf && len(d.candidatesLocked(r)) == 1
	if level == likely {
		// This dial takes the known address. The search may find a better one for the next.
		d.searchIfDueLocked(r)
	}
	d.mu.Unlock()
	switch {
	case level == unknown || doubted:
		// No address can be relied on, so one must prove the node before the user's bytes go there.
		winner, err := d.awaitSearch(ctx, r)
		if err != nil {
			return found{}, err
		}
		return d.dialAt(ctx, q, winner)
	case isOnly:
		// A search could find no other address.
		return d.dialAt(ctx, q, addr)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	atBest := func(ctx context.Context) (found, error) {
		f, err := d.dialAt(ctx, q, addr)
		switch {
		case sockerr.Refused(err) && level == proven: // the process is gone, and that news waits for no search
			d.Search(r)
			cancel()
		case f.route().Via != "" && d.limiter.Allow("detour "+r.Name, detourSearchRate):
			// A load balancer has given the connection to another node, which copies it.
			d.Search(r)
		}
		return f, err
	}
	atOther := func(ctx context.Context) (found, error) {
		_, _ = d.awaitSearch(ctx, r) // the first attempt has the error that counts
		winner := d.known(r).winner
		if !winner.IsValid() || winner == addr {
			// The search has found nothing beyond the address that is being dialed.
			return found{}, errUntried
		}
		return d.dialAt(ctx, q, winner)
	}
	return first(ctx, attempt{Run: atBest, FallbackDelay: searchGap + 3*d.roundTrip(r)}, attempt{Run: atOther})
}

// dialAt connects at one candidate of q.To.
func (d *Dialer) dialAt(ctx context.Context, q Request, addr netip.AddrPort) (f found, err error) {
	r := q.To
	f = found{kind: underlay.RouteDirect, addr: addr}
	isSigned := slices.Contains(r.Addrs(), addr)
	if !isSigned || r.Leaf { // another node may answer there
		f.Conn, err = d.ask(ctx, q, addr, !isSigned && q.use != forRelay && !d.relayOff.Load())
		if err != underlay.ErrDirect || q.Port != Gossip { // as an earlier release answers for its gossip port
			return f, err
		}
	}
	conn, took, err := d.connect(ctx, q, addr, func(ctx context.Context) (net.Conn, error) {
		if q.Port == Gossip && q.use != forPreamble && q.use != forHolePunch {
			// Gossip begins with its own handshake, and has no preamble.
			return d.Transport.Network.DialContext(ctx, addr.String())
		}
		return d.Transport.DialForPreamble(ctx, addr, q.use == forHolePunch)
	})
	if err != nil {
		return found{}, err
	}
	f.Conn = conn
	d.noteTrip(r, took)
	if q.Port == Gossip {
		return f, nil
	}
	port := wire.Port{Instance: r.Instance, Number: q.Port, Confirm: !q.Mailbox}
	err = write(f.Conn, wire.Preamble(wire.PreamblePort, port.Append(nil)))
	if err == nil && port.Confirm {
		f.Conn, err = d.AwaitAccepted(ctx, f.Conn)
	}
	return f, err
}

// noteTrip lets the round trip grow only slowly, since a lost SYN makes a handshake last for seconds.
func (d *Dialer) noteTrip(r *roster.Record, took time.Duration) {
	d.update(r, func(p *path) { p.trip = min(took, cmp.Or(2*p.trip, time.Second)) })
}

// ask names the instance and the port of q to whichever node answers at addr. With mayRelay, another node than q.To
// passes the connection on. So one request serves a relay and a load balancer.
func (d *Dialer) ask(ctx context.Context, q Request, addr netip.AddrPort, mayRelay bool) (net.Conn, error) {
	dialing, cancel := context.WithTimeoutCause(ctx, cmp.Or(q.connectTime, requestTime), mlnet.ErrNoAnswer)
	defer cancel()
	conn, firstLeg, err := d.connect(dialing, q, addr, func(ctx context.Context) (net.Conn, error) {
		return d.Transport.DialForPreamble(ctx, addr, q.use == forHolePunch)
	})
	if err != nil {
		return nil, cmp.Or(context.Cause(dialing), err)
	}
	begun := time.Now().Add(-firstLeg) // of the dial that has connected
	body := wire.Port{Instance: q.To.Instance, Number: q.Port, Confirm: true}.Append(nil)
	if mayRelay {
		request, err := d.NewConnectRequest(q.To, q.Port, q.To.Name)
		if err != nil {
			_ = conn.Close()
			return nil, err
		}
		body = append(body, d.Transport.Keys().Encrypt(request.Append(nil))...)
	}
	if err := write(conn, wire.Preamble(wire.PreamblePort, body)); err != nil {
		return nil, err
	}
	a, err := d.readAnswer(ctx, conn)
	if a.via != "" && d.Cluster.Current(a.via) != nil {
		// Whatever the answer, it shows which node is at addr.
		d.NoteReached(a.via, addr)
	}
	if err != nil {
		return nil, err
	}
	if a.via == "" {
		// The target itself has answered.
		d.noteTrip(q.To, firstLeg)
		return conn, nil
	}
	return spliced(conn, a.via, onwardRoundTrip(begun, firstLeg)), nil
}

// onwardRoundTrip estimates the round trip behind a third node. An opening crosses each leg twice.
func onwardRoundTrip(begun time.Time, firstLeg time.Duration) time.Duration {
	return max(time.Since(begun)/2-firstLeg, 0)
}

// spliced marks conn as copied by via. It may have such a mark for an earlier hop.
func spliced(conn net.Conn, via string, beyond time.Duration) *underlay.Spliced {
	if s, ok := conn.(*underlay.Spliced); ok {
		conn = s.Conn
		beyond += s.OnwardRoundTrip
	}
	return &underlay.Spliced{Conn: conn, Via: via, OnwardRoundTrip: beyond}
}

func isSpliced(conn net.Conn) bool {
	_, is := conn.(*underlay.Spliced)
	return is
}

// write closes conn after an error.
func write(conn net.Conn, b []byte) error {
	_, err := conn.Write(b)
	if err != nil {
		_ = conn.Close()
	}
	return err
}
