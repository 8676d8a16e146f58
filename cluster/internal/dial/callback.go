package dial

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/underlay"
)

// A connection to a leaf is made by the leaf. A member sends it a call through its homes, and the leaf dials the
// member's gossip port. Any other caller gives its call to a home, which is called back in its place.

const (
	// callRepeat is the pause before a call is sent again. The control connection that took it may have been replaced.
	callRepeat = 500 * time.Millisecond

	maxCallBacks = 256 // that a leaf is dialing at once
)

func tokenPreamble(token wire.Token) []byte {
	proof := token.Proof()
	return wire.Preamble(wire.PreambleToken, proof[:])
}

func (d *Dialer) dialByCallBack(ctx context.Context, q Request) (found, error) {
	call, err := d.NewCall(q.To, q.Port, d.Cluster.Self().Name)
	if err != nil {
		return found{}, err
	}
	conn, err := d.awaitCallBack(ctx, q.To, call)
	if err != nil {
		return found{}, err
	}
	from := AddrOf(conn.RemoteAddr())
	conn, err = d.AwaitAccepted(ctx, conn)
	return found{conn, underlay.WayCallBack, from}, err
}

// awaitCallBack sends a call through all homes of a leaf, and returns the leaf's connection.
func (d *Dialer) awaitCallBack(ctx context.Context, leaf *roster.Record, call wire.Call) (net.Conn, error) {
	arrived, done := d.Expected.Expect(call.Token)
	defer done()
	msg := wire.UserMsg(wire.MsgCall, call.Append(nil))
	for pause := callRepeat; d.Cluster.SendToLeaf(leaf, msg); pause += callRepeat {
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

// HandleCall answers a wire.MsgCall. It does not wait.
func (d *Dialer) HandleCall(payload []byte) {
	call, err := wire.ParseCall(payload)
	if err != nil || d.Transport.Identity == nil {
		d.Counts.Malformed.Add(1)
		return
	}
	isOwn := roster.Key(call.Leaf, call.Port.Instance) == d.Transport.Name
	if !d.Transport.Leaf.Load() || !isOwn || d.callsSeen.has(call) {
		return // each home brings a copy
	}
	meet := d.Cluster.Current(call.Meet)
	if !meet.Alive() {
		return // it has just joined, and repeats the call
	}
	mayBeDialed := !meet.Leaf && (call.Meet == call.From || meet.Home && d.Cluster.MayBeHome(meet))
	if !mayBeDialed && !isMoveNotice(call) {
		// Otherwise any node could make leaves dial a member that has not asked for it.
		d.rejectCall(call, fmt.Errorf("it names %s, which is neither the caller nor a home", call.Meet))
		return
	}
	if err := d.acceptCall(call); err != nil {
		// Two homes may have brought the call at the same moment, which is no fault.
		if err != errCallSeen || !d.callsSeen.has(call) {
			d.rejectCall(call, err)
		}
		return
	}
	if isMoveNotice(call) {
		d.handleMoveNotice(call)
		return
	}
	select {
	case d.callBacks <- struct{}{}:
	default:
		d.rejectCall(call, fmt.Errorf("%d are being answered", maxCallBacks))
		return
	}
	if !d.Transport.Go(func() { d.callBack(call, meet) }) {
		<-d.callBacks
	}
}

// callBack connects to meet, and serves the connection as if it had come to the gossip port.
func (d *Dialer) callBack(call wire.Call, meet *roster.Record) {
	ctx := d.Transport.Context()
	serve := d.portOf(call.Port.Number)
	q := Request{To: meet, use: forPreamble}
	var home string
	if call.Meet != call.From {
		// The caller cannot be dialed, so the two meet at that home.
		home = call.Meet
	}
	if home != "" && call.Wishes&wire.WishMeeting != 0 && serve != nil && d.mayMeet() {
		q.use = forMeeting
	}
	conn, err := d.dialWithToken(ctx, q, call)
	<-d.callBacks
	if err != nil {
		if ctx.Err() == nil && d.limiter.Allow("no call-back "+meet.Name, noCallBackRate) {
			d.Log.Warn("this leaf cannot call a member back, so a home has to copy between them", "peer", meet.Name, "addr", d.Addr(meet).String(), "err", err)
		}
		return
	}
	d.Counts.CallBacks.Add(1)
	s, isCopied := conn.(*underlay.Spliced)
	if isCopied && call.Wishes&wire.WishDetails != 0 {
		// The caller must know that TCP's acknowledgements come from a node in between.
		d.sayThrough(conn, s.Via)
	}
	if q.use != forMeeting || isCopied {
		// No meeting: none was agreed, or the home does not see this leaf's own router.
		d.track(conn, call.From, home, call.Port.Number)
		servePort(ctx, conn, serve, true)
		return
	}
	chosen := d.host(ctx, call, conn)
	if chosen == nil {
		return
	}
	if chosen != conn {
		// The leaves have connected directly, and no longer depend on the home.
		home = ""
	}
	d.track(chosen, call.From, home, call.Port.Number)
	serve(ctx, chosen)
}

// noCallBackRate limits the warnings about one member, whose mailbox keeps trying the direct way.
var noCallBackRate = pace.Rate{Every: time.Hour, Burst: 1}

func (d *Dialer) dialWithToken(ctx context.Context, q Request, call wire.Call) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	f, err := d.dialForMeeting(ctx, q, d.Cluster.Current(call.From), d.dialDirect)
	if err != nil {
		return nil, err
	}
	return f.Conn, write(f.Conn, tokenPreamble(call.Token))
}
