package dial

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// A callback is a connection that a leaf opens at another node's request. A member sends its connect request through
// the leaf's homes, and the leaf dials the member's gossip port. A caller that cannot be dialed sends its request to a
// home, which receives the callback on the caller's behalf.

const (
	// requestRepeat is the initial delay before a connect request is resent, in case the control connection that
	// carried it was replaced.
	requestRepeat = 500 * time.Millisecond

	maxCallBacks = 256 // maximum concurrent callback dials on a leaf
)

func tokenPreamble(token wire.Token) []byte {
	proof := token.Proof()
	return wire.Preamble(wire.PreambleToken, proof[:])
}

func (d *Dialer) dialByCallBack(ctx context.Context, q Request) (found, error) {
	request, err := d.NewConnectRequest(q.To, q.Port, d.Cluster.Self().Name)
	if err != nil {
		return found{}, err
	}
	conn, err := d.awaitCallBack(ctx, q.To, request)
	if err != nil {
		return found{}, err
	}
	from := AddrOf(conn.RemoteAddr())
	conn, err = d.AwaitAccepted(ctx, conn)
	return found{conn, underlay.RouteCallBack, from}, err
}

func (d *Dialer) awaitCallBack(ctx context.Context, leaf *roster.Record, request wire.ConnectRequest) (net.Conn, error) {
	arrived, done := d.Expected.Expect(request.Token)
	defer done()
	msg := wire.UserMsg(wire.MsgConnect, request.Append(nil))
	for pause := requestRepeat; d.Cluster.SendToLeaf(leaf, msg); pause += requestRepeat {
		select {
		case conn := <-arrived:
			return conn, nil
		case <-time.After(pause):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	return nil, errLeafGone
}

// HandleConnectRequest handles a wire.MsgConnect without blocking.
func (d *Dialer) HandleConnectRequest(payload []byte) {
	request, err := wire.ParseConnectRequest(payload)
	if err != nil || d.Transport.Identity == nil {
		d.Counts.Malformed.Add(1)
		return
	}
	isOwn := roster.Key(request.Leaf, request.Port.Instance) == d.Transport.Name
	if !d.Transport.Leaf.Load() || !isOwn || d.requestsSeen.has(request) {
		return // duplicates are normal, because each home forwards a copy
	}
	meet := d.Cluster.Current(request.Meet)
	if !meet.Alive() {
		return // the member has probably just joined, and will repeat the request
	}
	mayBeDialed := !meet.Leaf && (request.Meet == request.From || meet.Home && d.Cluster.MayBeHome(meet))
	if !mayBeDialed && !isMoveNotice(request) {
		// Without this check, any node could make leaves dial a member that has not asked for a callback.
		d.rejectRequest(request, fmt.Errorf("the request specifies %s, which is neither the caller nor a home", request.Meet))
		return
	}
	if err := d.acceptRequest(request); err != nil {
		// Two homes may have delivered the request simultaneously, which is not an error.
		if err != errRequestSeen || !d.requestsSeen.has(request) {
			d.rejectRequest(request, err)
		}
		return
	}
	if isMoveNotice(request) {
		d.handleMoveNotice(request)
		return
	}
	select {
	case d.callBacks <- struct{}{}:
	default:
		d.rejectRequest(request, fmt.Errorf("%d callbacks are already in progress", maxCallBacks))
		return
	}
	if !d.Transport.Go(func() { d.callBack(request, meet) }) {
		<-d.callBacks
	}
}

// callBack dials the member meet, and serves the connection as if it were an inbound one.
func (d *Dialer) callBack(request wire.ConnectRequest, meet *roster.Record) {
	ctx := d.Transport.Context()
	serve := d.portOf(request.Port.Number)
	q := Request{To: meet, use: forPreamble, isCallBack: true}
	var home string
	if request.Meet != request.From {
		// The caller cannot be dialed, so the connection goes through this home.
		home = request.Meet
	}
	if home != "" && request.Flags&wire.FlagHolePunch != 0 && serve != nil && d.mayPunch() {
		q.use = forHolePunch
	}
	conn, err := d.dialWithToken(ctx, q, request)
	<-d.callBacks
	if err != nil {
		if ctx.Err() == nil && d.limiter.Allow("no call-back "+meet.Name, noCallBackRate) {
			d.Log.Warn("this leaf cannot call a member back, so a home relays their traffic", "peer", meet.Name, "addr", d.Addr(meet).String(), "err", err)
		}
		return
	}
	d.Counts.CallBacks.Add(1)
	s, isCopied := conn.(*underlay.Spliced)
	if isCopied {
		// The caller must know that its TCP acknowledgments come from an intermediate node.
		d.writeThrough(conn, s.Via)
	}
	if q.use != forHolePunch || isCopied {
		// Skip hole punching: it was not requested, or the home cannot see this leaf's public address.
		d.track(conn, request.From, home, request.Port.Number)
		servePort(ctx, conn, serve, true)
		return
	}
	chosen := d.punchAsCallee(ctx, request, conn)
	if chosen == nil {
		return
	}
	if chosen != conn {
		// The leaves have connected directly, and no longer depend on the home.
		home = ""
	}
	d.track(chosen, request.From, home, request.Port.Number)
	serve(ctx, chosen)
}

// noCallBackRate limits the warnings about one member. The member keeps retrying the direct route, so the failure
// recurs.
var noCallBackRate = pace.Rate{Every: time.Hour, Burst: 1}

func (d *Dialer) dialWithToken(ctx context.Context, q Request, request wire.ConnectRequest) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	f, err := d.dialHomeForPunch(ctx, q, d.Cluster.Current(request.From), d.dialDirect)
	if err != nil {
		return nil, err
	}
	return f.Conn, write(f.Conn, tokenPreamble(request.Token))
}
