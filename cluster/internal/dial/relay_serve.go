package dial

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Between two nodes that do not reach each other, a third copies the bytes: a home towards a leaf, and any member
// towards another. TLS runs from end to end, so it reads nothing.

// onwardTime is what a relay gives a near member to answer.
const onwardTime = 2500 * time.Millisecond

// serveRelay answers an encrypted connect request that asks this node to copy. It closes conn, with ctx at the latest.
func (d *Dialer) serveRelay(ctx context.Context, conn net.Conn, encrypted []byte) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	plain, err := d.Transport.Keys().Decrypt(encrypted)
	request, malformed := wire.ParseConnectRequest(plain)
	if err != nil || malformed != nil {
		d.Counts.StreamsRefused.Add(1)
		return
	}
	if isForMember(request) {
		// A caller behind a load balancer does not know which node it has reached.
		d.writeThrough(conn, d.Cluster.Self().Name)
	}
	if isForMember(request) || !d.LeafDirect || !AddrOf(conn.RemoteAddr()).Addr().IsGlobalUnicast() {
		// Only leaves meet, and only if this home may tell an address that the other could dial.
		request.Flags &^= wire.FlagHolePunch
	}
	if err := d.relayFor(ctx, cancel, conn, request); err != nil {
		d.refuseRelay(conn, request, err)
	}
}

func isForMember(request wire.ConnectRequest) bool { return request.Meet == request.Leaf }

func (d *Dialer) refuseRelay(conn net.Conn, request wire.ConnectRequest, err error) {
	kind := byte(wire.HomeBusy)
	switch {
	case err == underlay.ErrDirect:
		// The target's own answer, which is passed on.
		writeAnswer(conn, wire.NotShared)
		return
	case err == underlay.ErrNoRoute:
		kind = wire.NoRoute
	case request.Flags&wire.FlagDetails == 0:
		// The caller is of an earlier release, and knows only the general refusal.
		d.rejectRequest(request, err)
	case err == errRelayOff:
		kind = wire.RelayOff
	case errors.Is(err, underlay.ErrRelayFull):
		kind = wire.RelayFull
		d.rejectRequest(request, err)
	default:
		d.rejectRequest(request, err)
	}
	if isForMember(request) {
		d.Counts.CopiesRefused.Add(1)
	}
	writeAnswer(conn, kind)
}

// relayFor returns when the connection has ended, or with the reason for a refusal. end ends ctx.
func (d *Dialer) relayFor(ctx context.Context, end func(), caller net.Conn, request wire.ConnectRequest) error {
	willRelay := !d.relayOff.Load()
	// A home that does not copy still introduces leaves to each other.
	if !willRelay && request.Flags&wire.FlagHolePunch == 0 {
		return errRelayOff
	}
	to, err := d.admitRelay(request)
	if err != nil {
		return err
	}
	isPushes := isPortOf(to, underlay.ServicePushes, request.Port.Number)
	limit := MaxCopiesOfName
	if isPushes || isPortOf(to, underlay.ServiceCalls, request.Port.Number) || request.Port.Number == Gossip {
		limit += mailboxRelaySlots
	}
	share, release, err := d.relaySlots.take(request.From, limit)
	if err != nil {
		return err
	}
	defer release()
	defer d.Cluster.Guard(end, func() error { return d.Cluster.CheckCopy(request, to) })()
	join := underlay.Splice
	if isPushes {
		if d.pushes.IsDraining() { // the caller tries another node
			return underlay.ErrNoRoute
		}
		join = d.pushes.Splice
	}
	d.Conns.Add(caller, conns.Route{Peer: request.From})
	next, answer, err := d.dialOnward(ctx, caller, request, to)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = next.Close() })
	d.Conns.Add(next, conns.Route{Peer: to.Name})
	switch {
	case answer == wire.Meets && request.Flags&wire.FlagHolePunch != 0:
		// Both leaves want a meeting. This connection is their way if the direct dials fail.
		d.introduce(request, caller, next, willRelay)
		if awaitKind(ctx, caller) != wire.Accepted || !willRelay {
			// The caller has a direct connection or has given up, or this home only introduces.
			return nil
		}
		writeAnswer(next, wire.Accepted)
	case !willRelay:
		// The leaf has declined the meeting, which was all that this home offers.
		return errRelayOff
	default:
		writeAnswer(caller, answer)
	}
	if isForMember(request) {
		d.Counts.Copied.Add(1)
	}
	// Each end has its bytes acknowledged by this node, so only this node can notice that the other is cut off.
	watch := tcp.WatchPair(caller, next, end)
	defer watch.Stop()
	join(caller, next, func(to io.Writer, from io.Reader) (int64, error) {
		if d.Rate > 0 {
			from = share.bytes.Reader(ctx, from, d.Rate)
		}
		defer watch.Copied(to)
		return io.Copy(to, from)
	})
	return nil
}

func isPortOf(r *roster.Record, service string, port uint16) bool {
	at, err := netip.ParseAddrPort(r.Endpoint(service).HostPort())
	return err == nil && at.Port() == port
}

// admitRelay checks a connect request, and returns the instance that it names.
func (d *Dialer) admitRelay(request wire.ConnectRequest) (*roster.Record, error) {
	self := d.Cluster.Self()
	if !isForMember(request) && (request.Meet != self.Name || !self.Home) {
		return nil, errors.New("this node is not the requested home")
	}
	if err := d.acceptRequest(request); err != nil {
		return nil, err
	}
	to := d.Cluster.Record(roster.Key(request.Leaf, request.Port.Instance))
	switch {
	case to == nil || to.Name == self.Name:
		// The instance is unknown here, or is an earlier one of this node.
		return nil, underlay.ErrNoRoute
	case isForMember(request) && (!mayRelay(to) || !mayRelay(self)), !isForMember(request) && !to.Leaf:
		// A relay copies only to a live member, and a home only to a leaf.
		return nil, underlay.ErrNoRoute
	}
	return to, d.Cluster.CheckCopy(request, to)
}

// dialOnward makes the second leg, and returns the first byte of the answer for the caller.
func (d *Dialer) dialOnward(ctx context.Context, caller net.Conn, request wire.ConnectRequest, to *roster.Record) (_ net.Conn, answer byte, _ error) {
	if to.Leaf {
		ctx, cancel := context.WithTimeout(ctx, requestTime)
		defer cancel()
		conn, err := d.awaitCallBack(ctx, to, request)
		if err != nil {
			return nil, 0, underlay.ErrNoRoute
		}
		return conn, awaitKind(ctx, conn), nil
	}
	ctx, cancel := context.WithTimeout(ctx, onwardTime+8*d.roundTrip(to))
	defer cancel()
	defer onHangUp(caller, cancel)() // a slow member should accept only connections that will be used
	f, err := d.dialDirect(ctx, Request{To: to, Port: request.Port.Number, use: forRelay})
	if err != nil && err != underlay.ErrDirect {
		err = underlay.ErrNoRoute
	}
	return f.Conn, wire.Accepted, err
}

// onHangUp calls f if the caller closes conn before stop is called. A caller sends nothing while it waits for an answer.
func onHangUp(conn net.Conn, f func()) (stop func()) {
	var reading sync.WaitGroup
	reading.Go(func() {
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			f()
		}
	})
	return func() {
		_ = conn.SetReadDeadline(time.Now())
		reading.Wait()
		_ = conn.SetReadDeadline(time.Time{})
	}
}

// awaitKind is readKind that closes conn when ctx ends or the time of a connect request has passed.
func awaitKind(ctx context.Context, conn net.Conn) byte {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	return readKind(conn)
}

// Drain passes on the pushes that this node holds for others. It returns how many connections still have some.
func (d *Dialer) Drain(ctx context.Context) (unfinished int) { return d.pushes.Drain(ctx) }
