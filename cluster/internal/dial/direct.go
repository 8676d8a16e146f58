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

// detourSearchRate limits the searches for a direct address when connections arrive through a load balancer.
var detourSearchRate = pace.Rate{Every: time.Minute, Burst: 1}

func (d *Dialer) dialDirect(ctx context.Context, q Request) (found, error) {
	r := q.To
	d.mu.Lock()
	addr, level := d.chooseLocked(r)
	isSuspected := d.pathOfLocked(r).suspected && q.use != forProbe
	isOnly := !r.Leaf && len(d.candidatesLocked(r)) == 1
	if level == likely {
		// Use the known address now. The search may find a better one for the next dial.
		d.searchIfDueLocked(r)
	}
	d.mu.Unlock()
	switch {
	case level == unknown || isSuspected:
		// No address is reliable, so verify one before sending application data there.
		winner, err := d.awaitSearch(ctx, r)
		if err != nil {
			return found{}, err
		}
		return d.dialAt(ctx, q, winner)
	case isOnly:
		return d.dialAt(ctx, q, addr)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	atBest := func(ctx context.Context) (found, error) {
		f, err := d.dialAt(ctx, q, addr)
		switch {
		case sockerr.Refused(err) && level == proven: // the process is gone, so report that without waiting for the search
			d.Search(r)
			cancel()
		case f.route().Via != "" && d.limiter.Allow("detour "+r.Name, detourSearchRate):
			// A load balancer sent the connection to another node, which relays it.
			d.Search(r)
		}
		return f, err
	}
	atOther := func(ctx context.Context) (found, error) {
		_, _ = d.awaitSearch(ctx, r) // ignore the error, so that the error of atBest is reported
		winner := d.known(r).winner
		if !winner.IsValid() || winner == addr {
			return found{}, errUntried
		}
		return d.dialAt(ctx, q, winner)
	}
	return first(ctx, attempt{Run: atBest, FallbackDelay: searchGap + 3*d.roundTrip(r)}, attempt{Run: atOther})
}

func (d *Dialer) dialAt(ctx context.Context, q Request, addr netip.AddrPort) (f found, err error) {
	r := q.To
	f = found{kind: underlay.RouteDirect, addr: addr}
	isSigned := slices.Contains(r.Addrs(), addr)
	if !isSigned || r.Leaf { // another node may answer at addr
		f.Conn, err = d.ask(ctx, q, addr, !isSigned && q.use != forRelay && !d.relayOff.Load())
		return f, err
	}
	conn, took, err := d.connect(ctx, q, addr, func(ctx context.Context) (net.Conn, error) {
		if q.Port == Gossip && q.use != forPreamble && q.use != forHolePunch {
			// Gossip starts with its own handshake, and has no preamble.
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

// noteTrip records a handshake's duration as the round-trip time. It limits increases, since a lost SYN makes a
// handshake take seconds.
func (d *Dialer) noteTrip(r *roster.Record, took time.Duration) {
	d.update(r, func(p *path) { p.trip = min(took, cmp.Or(2*p.trip, time.Second)) })
}

// ask connects to addr and requests q's instance and port. If mayRelay is set and a node other than q.To answers, that
// node relays the connection. The same request thus works whether addr is a relay or a load balancer.
func (d *Dialer) ask(ctx context.Context, q Request, addr netip.AddrPort, mayRelay bool) (net.Conn, error) {
	dialing, cancel := context.WithTimeoutCause(ctx, cmp.Or(q.connectTime, requestTime), mlnet.ErrNoAnswer)
	defer cancel()
	conn, firstLeg, err := d.connect(dialing, q, addr, func(ctx context.Context) (net.Conn, error) {
		return d.Transport.DialForPreamble(ctx, addr, q.use == forHolePunch)
	})
	if err != nil {
		return nil, cmp.Or(context.Cause(dialing), err)
	}
	begun := time.Now().Add(-firstLeg) // start of the dial that succeeded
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
		// Even a refusal shows which node is at addr.
		d.NoteReached(a.via, addr)
	}
	if err != nil {
		return nil, err
	}
	if a.via == "" {
		d.noteTrip(q.To, firstLeg)
		return conn, nil
	}
	return spliced(conn, a.via, onwardRoundTrip(begun, firstLeg)), nil
}

// onwardRoundTrip estimates the round-trip time from a relay to the target. Opening a connection takes two round
// trips on each leg.
func onwardRoundTrip(begun time.Time, firstLeg time.Duration) time.Duration {
	return max(time.Since(begun)/2-firstLeg, 0)
}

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

func write(conn net.Conn, b []byte) error {
	_, err := conn.Write(b)
	if err != nil {
		_ = conn.Close()
	}
	return err
}
