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
	synGap    = time.Second // the kernel's first SYN retransmission timeout
	redialGap = 2 * synGap  // interval between new dials of an unresponsive address
)

type timedConn struct {
	net.Conn
	took time.Duration
}

// connect opens a TCP connection to addr for q, using dial.
//
// The kernel retransmits a SYN with exponential backoff, so a long-running dial would notice a repaired link seconds
// late. connect therefore starts new dials, one at a time, in parallel with the first. The first dial continues, since
// the response may just be slow. If all dials fail, connect returns the first dial's error.
func (d *Dialer) connect(ctx context.Context, q Request, addr netip.AddrPort, dial func(context.Context) (net.Conn, error)) (net.Conn, time.Duration, error) {
	timed := func(ctx context.Context) (timedConn, error) {
		begun := time.Now()
		conn, err := dial(ctx)
		return timedConn{conn, time.Since(begun)}, err
	}
	if q.To.Leaf { // no redials, because a leaf's addresses often do not respond and other routes exist
		c, err := timed(ctx)
		return c.Conn, c.took, err
	}
	window := newWindow() // a liveness probe keeps this private window, so that it does not wait for other dials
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
	if q.isCallBack { // no redials, because the requesting node repeats its request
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

// isAnswer reports whether a dial's result came from the network rather than from a timeout. A dial can time out just
// before ctx does.
func isAnswer(ctx context.Context, err error) bool {
	return err == nil || ctx.Err() == nil && !os.IsTimeout(err)
}
