package dial

import (
	"context"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/parley-mesh/parley/internal/net/dialrace"
)

const (
	synGap    = time.Second // after which the kernel first repeats a SYN
	redialGap = 2 * synGap  // between fresh dials of a silent address
)

// timedConn is a connection, and how long its dial took.
type timedConn struct {
	net.Conn
	took time.Duration
}

// connect makes a TCP connection to addr for q by dial.
//
// The kernel repeats a SYN after ever longer pauses, so a dial that has much time, as one to a far member, would notice
// a repaired link seconds late. Fresh dials therefore run beside it, one at a time. The first goes on, since the
// answer may only be slow, and its error is the one that counts.
func (d *Dialer) connect(ctx context.Context, q Request, addr netip.AddrPort, dial func(context.Context) (net.Conn, error)) (net.Conn, time.Duration, error) {
	timed := func(ctx context.Context) (timedConn, error) {
		begun := time.Now()
		conn, err := dial(ctx)
		return timedConn{conn, time.Since(begun)}, err
	}
	if q.To.Leaf { // silence is usual at its addresses, and it has other ways
		c, err := timed(ctx)
		return c.Conn, c.took, err
	}
	window := newWindow() // a liveness probe must not wait for other dials
	if q.use != forProbe {
		window = d.enterWindow(addr)
		defer d.leaveWindow(addr)
	}
	overdue := searchGap + 3*d.roundTrip(q.To)

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	original := func(ctx context.Context) (timedConn, error) {
		defer cancel()
		for {
			slot, err := window.acquire(ctx, q, overdue)
			if err != nil {
				return timedConn{}, &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(addr), Err: err}
			}
			turn, endTurn := ctx, func() {}
			if slot.isThrottled {
				turn, endTurn = context.WithTimeout(ctx, max(redialGap, overdue))
			}
			c, err := timed(turn)
			isAnswered := isAnswer(turn, err)
			endTurn()
			slot.release(isAnswered)
			if isAnswered || !slot.isThrottled {
				return c, err
			}
		}
	}
	if q.isCallBack { // the caller repeats its request
		c, err := original(ctx)
		return c.Conn, c.took, err
	}
	fresh := func(ctx context.Context) (timedConn, error) {
		for {
			slot, err := window.acquire(ctx, q, overdue)
			if err != nil {
				return timedConn{}, err
			}
			turn, endTurn := context.WithTimeout(ctx, redialGap)
			c, err := timed(turn)
			slot.release(isAnswer(turn, err))
			if err == nil {
				endTurn()
				return c, nil
			}
			<-turn.Done()
			endTurn()
		}
	}
	c, winner, errs := dialrace.First(ctx, []dialrace.Attempt[timedConn]{{Run: original, FallbackDelay: redialGap}, {Run: fresh}})
	if winner < 0 {
		return nil, 0, errs[0]
	}
	return c.Conn, c.took, nil
}

// isAnswer reports whether the result of a dial came from the network. A dial can time out just before ctx does.
func isAnswer(ctx context.Context, err error) bool {
	return err == nil || ctx.Err() == nil && !os.IsTimeout(err)
}
